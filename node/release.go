package node

// release is the version of this source tree. .ci/release reads it.
const release = "0.12.0"

// BuildVersion returns the version of Tenure that is linked into the program.
func BuildVersion() string { return release }
