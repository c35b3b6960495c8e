package node

// Version is the version of the first release. It does not change.
//
// Deprecated: Use [BuildVersion], which is the version that [Node.Status] reports.
const Version = "0.1.0"
