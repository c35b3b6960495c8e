package httpproxy

import (
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"runtime"
	"strings"
	"sync"
)

// A Build identifies an executable, as "PLATFORM.DIGEST". It is empty if that is unknown.
type Build string

// buildIDRange is how many bytes of an executable are hashed. The start of the file is enough, because Go's
// linker puts a hash of the whole program there.
const buildIDRange = 64 << 10

// OwnBuild returns the build of this process.
var OwnBuild = sync.OnceValue(func() Build {
	file, err := os.Open("/proc/self/exe") // A rollout may have replaced the file at the path.
	if err != nil {
		path, _ := os.Executable() // After an error, Open fails too.
		if file, err = os.Open(path); err != nil {
			return ""
		}
	}
	defer file.Close()
	digest := crc32.NewIEEE()
	if _, err := io.CopyN(digest, file, buildIDRange); err != nil {
		return ""
	}
	return Build(fmt.Sprintf("%s.%x", runtime.GOARCH, digest.Sum32()))
})

// mayDiffer reports whether two builds may have different routes. The executables for two platforms always
// differ, so that difference is ignored.
func (b Build) mayDiffer(other Build) bool {
	platform, _, _ := strings.Cut(string(b), ".")
	return b != other && (b == "" || other == "" || strings.HasPrefix(string(other), platform+"."))
}
