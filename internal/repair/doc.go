// Package repair changes and exports the tenants in a store, for 'tenure data'. It parses no
// command line and prints nothing: requests are values, and a [Reporter] receives the progress.
//
// A change of one tenant has two steps. A method of [Store] makes every check that needs no
// cluster, and returns a [Change]. Only [Fleet.Apply] takes the tenant from its owner.
//
// A change of many tenants is a run, a [RestoreRun] or an [EditRun]. It records each change in the
// store's journal before it makes it, so that a later process can continue or undo the run.
// internal/repair/README.md has the argument.
package repair
