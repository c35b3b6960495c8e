// Package remote is the module of the openers for durable.Schemes, in the packages
// postgres and s3. A program links only the driver of the package that it imports.
package remote
