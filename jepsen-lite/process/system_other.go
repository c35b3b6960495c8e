//go:build !linux

package process

import (
	"errors"
	"fmt"
	"time"
)

var errSystem = fmt.Errorf("the process arena needs Linux: %w", errors.ErrUnsupported)

func now() (time.Duration, error) { return 0, errSystem }

func stopMyself() error { return errSystem }

func descriptors() []string { return nil }

func limitDescriptors(int) (func(), error) { return nil, errSystem }

func limitMemory(int) (func(), error) { return nil, errSystem }
