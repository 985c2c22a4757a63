package main

import "context"

// scaleParts measure a registry that is large, busy or both.
var scaleParts = []part{
	{"traffic", (*bench).weighStarts},
	{"large", (*bench).startLargeGroup},
	{"interruptions", (*bench).interruptDaemon},
	{"fleet", (*bench).measureFleets},
	{"small", (*bench).measureSmallFleets},
	{"frozen", (*bench).freezeNodes},
	{"claims", (*bench).countClaims},
	{"distant", (*bench).startDistantMember},
	{"weight", (*bench).weighGroups},
	{"cap", (*bench).runUnderCap},
	{"starts", (*bench).compareStarts},
	{"both", (*bench).compareDualCommits},
}

func (b *bench) measureScale(ctx context.Context) error { return b.runParts(ctx, "scale", scaleParts) }
