package main

import "example.com/tenure/durable"

// schemes are the kinds of URL that --store accepts besides a directory. The README
// shows the version of this file that links PostgreSQL and S3.
var schemes durable.Schemes
