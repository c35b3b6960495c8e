package input

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

func berlin(t *testing.T) time.Time {
	zone, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	return time.Date(2026, 11, 2, 9, 0, 0, 0, zone)
}

func TestTimeAsOtherProgramsPrintIt(t *testing.T) {
	for text, want := range map[string]string{
		"2026-01-31 03:12:00.123456+00":        "01-31 03:12:00.123456", // psql
		"2026-01-31 03:12:00-05":               "01-31 08:12:00",
		"Sat 2026-01-31 03:12:00 CET":          "01-31 02:12:00",   // systemctl
		"Jan 31 03:12:00.5":                    "01-31 02:12:00.5", // journalctl
		"Sat Jan 31 03:12:00 UTC 2026":         "01-31 03:12:00",   // date
		"Tue Feb  3 03:12:00 PM CET 2026":      "02-03 14:12:00",
		"Sat 31 Jan 2026 03:12:00 AM +03":      "01-31 00:12:00",
		"Sat Jan 31 03:12:00 2026 +0200":       "01-31 01:12:00", // git
		"Sat, 31 Jan 2026 03:12:00 GMT":        "01-31 03:12:00", // HTTP
		"Jan 31, 2026, 3:12\u202fPM":           "01-31 14:12:00",
		"2026-10-25 02:30 CEST":                "10-25 00:30:00",
		"2026-10-25 02:30 CET":                 "10-25 01:30:00",
		"2026-10-25 02:30":                     "10-25 01:30:00",
		"1769829120.25":                        "01-31 03:12:00.25", // Python
		"4:12 AM":                              "11-02 03:12:00",
		"12am":                                 "11-01 23:00:00",
		"4:12 pm":                              "11-01 15:12:00",
		"yesterday 14:00":                      "11-01 13:00:00",
		"Today 7:00 UTC":                       "11-02 07:00:00",
		"1M ago":                               "11-02 07:59:00",
		"1 month ago":                          "10-03 08:00:00",
		"yesterday":                            "",
		"today 14:00":                          "",
		"13:00 PM":                             "",
		"2026-01":                              "",
		"Sat Jan 31 03:12:00 EST 2026":         "",
		"Sat Feb 31 03:12:00 UTC 2026":         "",
		"2026-01-31 03:12:00+99":               "",
		"Sat, 31 Jan 2026 03:12:00 GMT or so?": "",
	} {
		got, err := Time("at", text, berlin(t))
		if (err != nil) != (want == "") || err == nil && got.UTC().Format("01-02 15:04:05.999999") != want {
			t.Errorf("%q: got %v, %v; want %s UTC", text, got, err, want)
		}
	}
}

func TestTimeWarning(t *testing.T) {
	for text, want := range map[string]string{
		"2026-10-25 02:30": "means 2026-10-25T02:30:00+01:00; the other one is 2026-10-25T02:30:00+02:00",
		"1M ago":           "1M means 1 min; for months, write 1mo",
		"2026-10-25 03:30": "", "2026-10-25 02:30 CET": "", "10m ago": "", "10 MIN AGO": "", "4 AM": "", "1792891800": "",
	} {
		if got := TimeWarning(text, berlin(t)); !strings.HasSuffix(got, want) || (got == "") != (want == "") {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}

func TestPeriod(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"30d": 30 * day, " 30D\n": 30 * day, "2 weeks": 14 * day, "12 hours": 12 * time.Hour, "1h30m": 90 * time.Minute, "1ns": 1,
		"1y": 365 * day, "3 Months": 90 * day, "6mo": 180 * day, "6m": 6 * time.Minute, "1d 500ms": day + time.Second/2,
		"6M": 0, "30": 0, "0": 0, "0d": 0, "-1h": 0, "-3d": 0, "": 0, "d": 0, "3 moons": 0, "999y": 0,
	} {
		if got, ok := Period(text); ok != (want != 0) || ok && got != want {
			t.Errorf("%q: got %v, %t; want %v", text, got, ok, want)
		}
		if warning := PeriodWarning(text); (warning != "") != (text == "6m") {
			t.Errorf("%q has the warning %q", text, warning)
		}
	}
}

func TestMinutesWithinADateGetAWarning(t *testing.T) {
	for text, want := range map[string]bool{"1y6m": true, "1 year, 6 m": true, "6m15d": true, "1y6M2d": true, "1y6mo": false, "1y6min": false, "1d6m": false, "6m15s": false} {
		for _, warning := range []string{PeriodWarning(text), TimeWarning(text+" ago", berlin(t))} {
			if strings.HasSuffix(warning, "write 6mo") != want {
				t.Errorf("%q has the warning %q", text, warning)
			}
		}
	}
}

func TestDuration(t *testing.T) {
	for text, want := range map[string]string{"5min": "5m0s", "1 hour": "1h0m0s", "0": "0s", "-1s": "-1s", "5": "", "-5min": "", "5M": ""} {
		var d Duration
		if err := d.Set(text); (err != nil) != (want == "") || err == nil && d.String() != want {
			t.Errorf("%q: got %v, %v", text, &d, err)
		}
	}
}
