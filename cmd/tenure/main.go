package main

import "example.com/tenure/internal/cli"

func main() { cli.Main(cli.Linked{}) }
