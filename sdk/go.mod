// This file keeps the TypeScript SDK out of the Go module that users download.
