package node

// Version is the program's, as Status tells it.
const Version = "0.1.0"
