// Package state defines the keys of a fleet and the table that each replica
// builds from them. Other packages may read the exported fields of a [Table],
// [Peer] or [Tenant], and change them only through methods.
package state
