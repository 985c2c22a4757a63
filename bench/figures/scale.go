package main

import "context"

// scaleParts measure a registry that is large, busy or both.
var scaleParts = []part{
	{"strategies", (*bench).compareStrategies},
}

func (b *bench) measureScale(ctx context.Context) error { return b.runParts(ctx, "scale", scaleParts) }
