package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
)

// CreateDelegationToken, RenewDelegationToken, ExpireDelegationToken and DescribeDelegationToken
// (keys 38 to 41): DELEGATION_TOKEN_AUTH_DISABLED, as from a Kafka without a secret for tokens.
//
// Kafka tells a client without a login to use one. That would not help here. They need no right.
//
// Versions:
//
//	0    no response has room for a message
//	1    throttling
//	2    flexible
//	3    of creating and describing: tokens for other users
const (
	createTokenMax = 3
	changeTokenMax = 2
)

func registerDelegationTokens(srv *wire.Server) {
	disabled := kerr.DelegationTokenAuthDisabled.Code
	srv.Register(int16(kmsg.CreateDelegationToken), 0, createTokenMax, func(context.Context, *wire.Request) wire.Answer {
		return wire.Ready(&kmsg.CreateDelegationTokenResponse{ErrorCode: disabled})
	})
	srv.Register(int16(kmsg.RenewDelegationToken), 0, changeTokenMax, func(context.Context, *wire.Request) wire.Answer {
		return wire.Ready(&kmsg.RenewDelegationTokenResponse{ErrorCode: disabled})
	})
	srv.Register(int16(kmsg.ExpireDelegationToken), 0, changeTokenMax, func(context.Context, *wire.Request) wire.Answer {
		return wire.Ready(&kmsg.ExpireDelegationTokenResponse{ErrorCode: disabled})
	})
	srv.Register(int16(kmsg.DescribeDelegationToken), 0, createTokenMax, func(context.Context, *wire.Request) wire.Answer {
		return wire.Ready(&kmsg.DescribeDelegationTokenResponse{ErrorCode: disabled})
	})
}
