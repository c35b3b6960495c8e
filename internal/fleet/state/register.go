package state

import (
	"hash/maphash"
	"iter"
	"slices"
)

// A register has the tenants of a table by name. Each replica hears of
// every tenant when a fleet starts, and half the time of that would go into a map.
type register struct {
	cells []cell    // an open-addressed table of a power of two cells, at most four fifths in use
	list  []*Tenant // in the order in which they were added, until one is removed
}

// A cell holds no pointer and no name, so that the table grows without a look at either.
type cell struct {
	hash   uint32 // of the name
	number uint32 // of the tenant, from 1 on; 0 if the cell is empty
}

// minCells is the size of the smallest table.
const minCells = 64

var registerSeed = maphash.MakeSeed()

func registerHash(name string) uint32 { return uint32(maphash.String(registerSeed, name)) }

// get returns a tenant, or nil if it is not there.
func (r *register) get(name string) *Tenant {
	t, _ := r.find(name, registerHash(name))
	return t
}

// add returns a tenant, which is there from then on.
func (r *register) add(name string) *Tenant {
	hash := registerHash(name)
	t, to := r.find(name, hash)
	if t != nil {
		return t
	}
	if (len(r.list)+1)*5 > len(r.cells)*4 {
		r.resize(max(minCells, 2*len(r.cells)))
		to = r.free(hash)
	}
	t = &Tenant{Name: name, unrest: &calm}
	r.list = append(r.list, t)
	*to = cell{hash, uint32(len(r.list))}
	return t
}

// find returns a tenant, or the cell that it would have.
func (r *register) find(name string, hash uint32) (*Tenant, *cell) {
	for at := int(hash); len(r.cells) > 0; at++ {
		c := &r.cells[at&(len(r.cells)-1)]
		if c.number == 0 {
			return nil, c
		}
		if c.hash == hash {
			if t := r.list[c.number-1]; t.Name == name {
				return t, c
			}
		}
	}
	return nil, nil
}

// free returns the cell for a tenant that has none.
func (r *register) free(hash uint32) *cell {
	at := int(hash)
	for r.cells[at&(len(r.cells)-1)].number != 0 {
		at++
	}
	return &r.cells[at&(len(r.cells)-1)]
}

func (r *register) resize(cells int) {
	old := r.cells
	r.cells = make([]cell, cells)
	for _, c := range old {
		if c.number != 0 {
			*r.free(c.hash) = c
		}
	}
}

// all has every tenant, in the order of the list.
func (r *register) all() iter.Seq[*Tenant] { return slices.Values(r.list) }
