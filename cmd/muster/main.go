package main

import "github.com/muster-io/muster/cmd/muster/internal/app"

func main() { app.Main() }
