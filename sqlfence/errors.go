package sqlfence

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
)

// mysqlNumber finds the number of an error from MySQL, whose driver has no method that returns it.
var mysqlNumber = regexp.MustCompile(`\bError (\d{4})\b`)

// errorCode returns PostgreSQL's SQLSTATE or MySQL's number for an error from the server, or "".
func errorCode(err error) string {
	var standard interface{ SQLState() string }
	var bun interface{ Field(byte) string }
	switch {
	case err == nil:
		return ""
	case errors.As(err, &standard):
		return standard.SQLState()
	case errors.As(err, &bun):
		return bun.Field('C')
	}
	if match := mysqlNumber.FindStringSubmatch(err.Error()); match != nil {
		return match[1]
	}
	return ""
}

// nowaitText is in PostgreSQL's error for NOWAIT, which has the code of a lock timeout.
const nowaitText = "could not obtain lock"

var (
	lockTimeoutCode = regexp.MustCompile(`^(55P03|1205)$`)
	idleTimeoutCode = regexp.MustCompile(`^(25P03|4031)$`)

	// closedText matches what the drivers report if they miss the server's reason for closing a connection.
	closedText = regexp.MustCompile(`(bad|invalid) connection|conn closed|broken pipe|connection reset|\bEOF\b`)
)

// remedy names the option if one of the limits can have caused the error of a transaction that has
// run for the given time. lost says whether its connection has failed. For any other error, it returns "".
func (l limits) remedy(err error, ran time.Duration, lost bool) string {
	code := errorCode(err)
	switch {
	case err == nil || l == limits{}:
		return ""
	case ran >= l.lockWait && lockTimeoutCode.MatchString(code) && !strings.Contains(err.Error(), nowaitText):
		return fmt.Sprintf("a fenced transaction may wait %v for a lock; to allow more, raise sqlfence.IdleTimeout", l.lockWait)
	case ran >= l.idle && (idleTimeoutCode.MatchString(code) || lost && closedText.MatchString(err.Error())):
		return fmt.Sprintf("a fenced transaction may be idle for %v; to allow more, raise sqlfence.IdleTimeout", l.idle)
	}
	return ""
}

// withRemedy adds a remedy to an error that Tx wraps anyway.
func withRemedy(err error, remedy string) error {
	if remedy == "" {
		return err
	}
	return fmt.Errorf("%w (%s)", err, remedy)
}

// logRemedy logs the remedy for an error that Tx must return unchanged, because callers compare it or assert its type.
func logRemedy(ctx context.Context, key string, err error, remedy string) {
	if remedy != "" {
		hclog.FromContext(ctx).Warn("a SQL transaction has exceeded a limit of its fence", "key", key, "error", err, "remedy", remedy)
	}
}
