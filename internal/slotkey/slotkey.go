// Package slotkey names the keys of a lock with a limit. Processes of different releases share
// these keys, so the names must never change.
package slotkey

import (
	"strconv"
	"strings"
)

const separator = "#tenure-slot-"

// Of returns the key of a slot. Slot 0 is the lock's own key, so a plain lock counts as one holder.
func Of(key string, slot int) string {
	if slot == 0 {
		return key
	}
	return key + separator + strconv.Itoa(slot)
}

// Lock returns the key of the lock to which a slot above 0 belongs. It returns a key without
// a suffix unchanged.
func Lock(slotKey string) string {
	if i := strings.LastIndex(slotKey, separator); i >= 0 {
		return slotKey[:i]
	}
	return slotKey
}
