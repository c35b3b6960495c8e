package fsm

import (
	"bytes"
	"slices"
)

// An order lists the slots in use by key. It is local to the node. Only creating and
// dropping a record change it, at the cost of a binary search.
type order struct {
	blocks [][]uint32 // none is empty
}

const blockSlots = 512

// seek returns the position of the first key that is not below key, or the end of
// the last block.
func (o *order) seek(t *table, key []byte) (block, i int) {
	if len(o.blocks) == 0 {
		return 0, 0
	}
	block, _ = slices.BinarySearchFunc(o.blocks[:len(o.blocks)-1], key, func(b []uint32, key []byte) int {
		return bytes.Compare(t.key(b[len(b)-1]), key)
	})
	i, _ = slices.BinarySearchFunc(o.blocks[block], key, func(slot uint32, key []byte) int {
		return bytes.Compare(t.key(slot), key)
	})
	return block, i
}

// insert adds a slot whose key is already in the table.
func (o *order) insert(t *table, slot uint32) {
	if len(o.blocks) == 0 {
		o.blocks = append(o.blocks, []uint32{slot})
		return
	}
	block, i := o.seek(t, t.key(slot))
	b := slices.Insert(o.blocks[block], i, slot)
	o.blocks[block] = b
	if len(b) == blockSlots {
		o.blocks = slices.Replace(o.blocks, block, block+1, slices.Clone(b[:blockSlots/2]), slices.Clone(b[blockSlots/2:]))
	}
}

// remove removes a slot whose key is still in the table.
func (o *order) remove(t *table, slot uint32) {
	block, i := o.seek(t, t.key(slot))
	switch b := slices.Delete(o.blocks[block], i, i+1); {
	case len(b) == 0:
		o.blocks = slices.Delete(o.blocks, block, block+1)
	case len(b) < cap(b)/8:
		o.blocks[block] = slices.Clone(b)
	default:
		o.blocks[block] = b
	}
}

// ascend calls f for each slot from key on, until it returns false.
func (o *order) ascend(t *table, key []byte, f func(slot uint32) bool) {
	for block, i := o.seek(t, key); block < len(o.blocks); block, i = block+1, 0 {
		for _, slot := range o.blocks[block][i:] {
			if !f(slot) {
				return
			}
		}
	}
}
