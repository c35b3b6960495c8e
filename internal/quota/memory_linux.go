package quota

import (
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// hardLimit returns the lowest of the host's memory, the cgroup limits and RLIMIT_DATA.
func hardLimit() int64 {
	limit := cgroupLimit(os.DirFS("/"))
	var host syscall.Sysinfo_t
	if syscall.Sysinfo(&host) == nil {
		limit = min(limit, (int64(host.Totalram)+int64(host.Totalswap))*int64(host.Unit))
	}
	var data syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_DATA, &data) == nil && data.Cur < unlimited {
		// This limit also counts mappings that are not resident, such as thread stacks.
		const mapped = 160 << 20
		limit = min(limit, int64(data.Cur-min(mapped, data.Cur/2)))
	}
	return limit
}

// cgroupLimit returns the lowest memory limit of the process's cgroup and its
// ancestors, in cgroup v1 or v2. A container may see only its own cgroup, as the root.
func cgroupLimit(root fs.FS) int64 {
	limit := int64(unlimited)
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // unreadable: no known limit
	for line := range strings.Lines(string(groups)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(line, ":")
		mount, file := "sys/fs/cgroup", "memory.max"
		if slices.Contains(strings.Split(controllers, ","), "memory") {
			mount, file = "sys/fs/cgroup/memory", "memory.limit_in_bytes"
		} else if controllers != "" {
			continue
		}
		for dir := path.Join(mount, group); strings.HasPrefix(dir, mount); dir = path.Dir(dir) {
			text, _ := fs.ReadFile(root, path.Join(dir, file))
			if n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil {
				limit = min(limit, n)
			}
		}
	}
	return limit
}
