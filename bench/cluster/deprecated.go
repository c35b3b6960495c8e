package cluster

// TenureWAL is another name for [Tenure].
//
// Deprecated: Use Tenure.
const TenureWAL = "tenure-wal"
