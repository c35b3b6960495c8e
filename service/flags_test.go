package service

import (
	"flag"
	"slices"
	"strings"
	"testing"
)

func flagNames(flags *flag.FlagSet) (names []string) {
	flags.VisitAll(func(f *flag.Flag) { names = append(names, f.Name) })
	return names
}

// A program may declare any other name after Flags, so this list must never change.
func TestFlagsDeclaresNoNewName(t *testing.T) {
	want := strings.Fields(`admin advertise affinity allow bootstrap cluster data grace http https-cert https-key id
		insecure-listen-beyond-loopback log-json node-listen peers shutdown-delay shutdown-timeout store
		tls-ca tls-cert tls-key tls-migrate tls-node-name ttl verbose`)
	flags := flag.NewFlagSet("", flag.ContinueOnError)
	Flags(flags)
	if got := flagNames(flags); !slices.Equal(got, want) {
		t.Errorf("Flags declares %v, want %v", got, want)
	}
}

func TestAProgramsFlagWins(t *testing.T) {
	all := flag.NewFlagSet("", flag.ContinueOnError)
	if err := new(Options).Parse(all, nil); err != nil {
		t.Fatal(err)
	}
	ways := map[string]func(*flag.FlagSet, []string) error{
		"Parse": new(Options).Parse,
		"Flags": func(flags *flag.FlagSet, args []string) error {
			Flags(flags)
			return flags.Parse(args)
		},
	}
	for way, parse := range ways {
		for _, name := range flagNames(all) {
			flags := flag.NewFlagSet("", flag.ContinueOnError)
			own := flags.String(name, "", "")
			if err := parse(flags, []string{"-" + name, "mine"}); err != nil || *own != "mine" {
				t.Errorf("%s: the program's -%s is %q: %v", way, name, *own, err)
			}
		}
	}
}
