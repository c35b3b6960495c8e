package memory

import (
	"cmp"
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// HardLimit returns the lowest of the host's memory, the cgroup limits and RLIMIT_DATA.
func HardLimit() int64 {
	limit := cgroupUsage(fileSystem, "memory.max").Limit
	var host syscall.Sysinfo_t
	if syscall.Sysinfo(&host) == nil {
		limit = min(limit, (int64(host.Totalram)+int64(host.Totalswap))*int64(host.Unit))
	}
	var data syscall.Rlimit
	if syscall.Getrlimit(syscall.RLIMIT_DATA, &data) == nil && data.Cur < Unlimited {
		// This limit also counts mappings that are not resident, such as thread stacks.
		const mapped = 160 << 20
		limit = min(limit, int64(data.Cur-min(mapped, data.Cur/2)))
	}
	return limit
}

var fileSystem = os.DirFS("/")

// ownCgroup also counts a limit at which the kernel only throttles the process.
func ownCgroup() Usage { return cgroupUsage(fileSystem, "memory.max", "memory.high") }

// cgroupUsage describes the process's cgroup, or its ancestor with the lowest memory limit, in
// cgroup v1 or v2. A container may see only its own cgroup, as the root. Cached files do not
// count, because the kernel reclaims them. v2Limits names the files with the limits of v2.
func cgroupUsage(root fs.FS, v2Limits ...string) Usage {
	u := Usage{Resource: "the cgroup's memory", Limit: Unlimited}
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // unreadable: no known limit
	for line := range strings.Lines(string(groups)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(line, ":")
		mount, limits, counts := "sys/fs/cgroup", v2Limits, []string{"anon", "shmem"}
		if slices.Contains(strings.Split(controllers, ","), "memory") {
			mount, limits, counts = "sys/fs/cgroup/memory", []string{"memory.limit_in_bytes"}, []string{"total_rss", "total_shmem"}
		} else if controllers != "" {
			continue
		}
		for dir := path.Join(mount, group); strings.HasPrefix(dir, mount); dir = path.Dir(dir) {
			if limit := lowestNumber(root, dir, limits); limit < u.Limit {
				u.Used, u.Limit = sumFields(root, path.Join(dir, "memory.stat"), counts...), limit
			}
		}
		// In v1, only this field shows the limit of an ancestor that a container cannot see.
		stat := path.Join(mount, "memory.stat")
		if limit := sumFields(root, stat, "hierarchical_memory_limit"); limit > 0 && limit < u.Limit {
			u.Used, u.Limit = sumFields(root, stat, counts...), limit
		}
	}
	return u
}

// lowestNumber returns the lowest number in some files of a directory, or Unlimited.
func lowestNumber(root fs.FS, dir string, files []string) int64 {
	lowest := int64(Unlimited)
	for _, file := range files {
		text, _ := fs.ReadFile(root, path.Join(dir, file)) // a missing file sets no limit
		if n, err := strconv.ParseInt(strings.TrimSpace(string(text)), 10, 64); err == nil {
			lowest = min(lowest, n)
		}
	}
	return lowest
}

// sumFields adds the numbers that follow the names at the start of a file's lines.
func sumFields(root fs.FS, file string, names ...string) (sum int64) {
	text, _ := fs.ReadFile(root, file) // its process may have exited
	for line := range strings.Lines(string(text)) {
		if fields := strings.Fields(line); len(fields) > 1 && slices.Contains(names, fields[0]) {
			n, _ := strconv.ParseInt(fields[1], 10, 64) // the kernel has written it
			sum += n
		}
	}
	return sum
}

// available returns the memory that the host can still provide.
func available() int64 {
	return cmp.Or(sumFields(fileSystem, "proc/meminfo", "MemAvailable:")<<10, Unlimited/2) // a sandbox may hide the file
}

// resident returns the memory of a process that the kernel cannot reclaim.
func resident(pid string) int64 {
	return sumFields(fileSystem, "proc/"+pid+"/status", "RssAnon:", "RssShmem:") << 10
}

// residentFamily is resident for a process and its descendants.
func residentFamily(pid string) int64 {
	used := resident(pid)
	children, _ := os.ReadFile(fmt.Sprintf("/proc/%s/task/%[1]s/children", pid)) // some kernels lack the file
	for _, child := range strings.Fields(string(children)) {
		used += residentFamily(child)
	}
	return used
}
