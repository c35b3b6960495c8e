package check

// Kept checks the data of a fleet.
//
// Deprecated: Use [Data].
var Kept = Data

// Reigns checks the owners of a fleet.
//
// Deprecated: Use [Epochs].
var Reigns = Epochs
