//go:build !linux

package quota

func hardLimit() int64 { return unlimited }
