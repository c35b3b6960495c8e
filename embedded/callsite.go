package embedded

import (
	"flag"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
)

// A callSite describes where the program called [Main] or [MainWith].
type callSite struct {
	inTest        bool // a child would run the earlier tests again on its way to the call
	beforeFlags   bool // config returned before package flag had parsed the command line
	beforeCommand bool // config ran outside the commands of one of commandModules
}

// commandModules parse the flags only when they run a command.
var commandModules = []string{"github.com/spf13/cobra", "github.com/urfave/cli"}

// missedFlags reports whether the command line has flags that were parsed after config ran.
func (s callSite) missedFlags() bool {
	isFlag := func(arg string) bool { return strings.HasPrefix(arg, "-") && !strings.HasPrefix(arg, "-test.") }
	return slices.ContainsFunc(os.Args, isFlag) && (s.beforeCommand || s.beforeFlags && flag.Parsed())
}

// inTest reports whether the caller is part of a test binary, and outside of its TestMain.
func inTest() bool {
	return flag.Lookup("test.run") != nil && (!calledFrom("runtime.main") || calledFrom("testing."))
}

// beforeCommand reports whether the program links one of commandModules, and main has
// reached the caller without it.
func beforeCommand() bool {
	build, ok := debug.ReadBuildInfo()
	if !ok || !calledFrom("runtime.main") || slices.ContainsFunc(commandModules, calledFrom) {
		return false
	}
	return slices.ContainsFunc(build.Deps, func(dep *debug.Module) bool {
		return slices.ContainsFunc(commandModules, func(path string) bool { return strings.HasPrefix(dep.Path, path) })
	})
}

// calledFrom reports whether the name of a function on the stack has the prefix.
func calledFrom(prefix string) bool {
	callers := make([]uintptr, 256)
	count := runtime.Callers(0, callers)
	frames := runtime.CallersFrames(callers[:count])
	for {
		frame, more := frames.Next()
		if strings.HasPrefix(frame.Function, prefix) {
			return true
		}
		if !more {
			return false
		}
	}
}
