// Package schema describes the table of the recipe for ent.
package schema

import (
	"entgo.io/ent"
	"entgo.io/ent/schema/field"
)

// A Thing is a row of the table things.
type Thing struct{ ent.Schema }

// Fields returns the columns.
func (Thing) Fields() []ent.Field { return []ent.Field{field.Int("n")} }
