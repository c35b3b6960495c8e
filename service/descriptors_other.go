//go:build !linux

package service

func countDescriptors() (used, limit int) { return 0, 0 }
