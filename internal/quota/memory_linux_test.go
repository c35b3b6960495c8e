package quota

import (
	"testing"
	"testing/fstest"
)

func TestCgroupLimit(t *testing.T) {
	for name, c := range map[string]struct {
		groups string
		files  map[string]string
		want   int64
	}{
		"v2 container":       {"0::/", map[string]string{"memory.max": "512"}, 512},
		"v2 without a limit": {"0::/", map[string]string{"memory.max": "max"}, unlimited},
		"v2 parent slice":    {"0::/a.slice/b", map[string]string{"a.slice/memory.max": "7", "a.slice/b/memory.max": "9"}, 7},
		"v1 container":       {"5:cpu:/x\n4:memory:/docker/c\n0::/", map[string]string{"memory/memory.limit_in_bytes": "64"}, 64},
		"no cgroup":          {"", nil, unlimited},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.groups + "\n")}}
		for file, text := range c.files {
			root["sys/fs/cgroup/"+file] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		if got := cgroupLimit(root); got != c.want {
			t.Errorf("%s: limit %d, want %d", name, got, c.want)
		}
	}
}
