package api

import (
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// UpdateFeatures (key 57): succeeds if each feature is to stay at its level, which is 0 for those
// that ApiVersions does not list. Otherwise the whole request is INVALID_UPDATE_VERSION, as in Kafka 4.
//
// Versions:
//
//	0    levels in; error and message out, for the whole and for each feature
//	1    the type of the change; validate only
//	2    no results for single features
const updateFeaturesMax = 2

// Clients choose protocols by features, so none is listed before Muster serves all of it.
const (
	featureGroups       = "group.version"       // 1: consumer-protocol groups
	featureTransactions = "transaction.version" // 2: KIP-890
	featureShareGroups  = "share.version"       // 2: with dead letters
)

func (h *handlers) featureLevel(name string) int16 {
	switch {
	case name == featureGroups && h.opts.Members != nil:
		return 1
	case name == featureTransactions && h.opts.Transactions != nil, name == featureShareGroups && h.opts.Shares != nil:
		return 2
	}
	return 0
}

func (h *handlers) addFeatures(resp *kmsg.ApiVersionsResponse) {
	for _, name := range []string{featureGroups, featureShareGroups, featureTransactions} {
		if level := h.featureLevel(name); level > 0 {
			resp.SupportedFeatures = append(resp.SupportedFeatures, kmsg.ApiVersionsResponseSupportedFeature{Name: name, MinVersion: level, MaxVersion: level})
			resp.FinalizedFeatures = append(resp.FinalizedFeatures, kmsg.ApiVersionsResponseFinalizedFeature{Name: name, MinVersionLevel: level, MaxVersionLevel: level})
			resp.FinalizedFeaturesEpoch = 0 // clients ignore the levels at -1
		}
	}
}

func (h *handlers) updateFeatures(_ context.Context, r *wire.Request) wire.Answer {
	err := h.rightsOf(r).need(access.Alter, access.Cluster())
	resp := kmsg.NewPtrUpdateFeaturesResponse()
	for _, u := range r.Body.(*kmsg.UpdateFeaturesRequest).FeatureUpdates {
		switch level := h.featureLevel(u.Feature); {
		case err != nil:
		case u.MaxVersionLevel == level:
			resp.Results = append(resp.Results, kmsg.UpdateFeaturesResponseResult{Feature: u.Feature})
		case level == 0:
			err = refuse(kerr.InvalidUpdateVersion, "Muster does not have the feature %.80q", u.Feature)
		default:
			err = refuse(kerr.InvalidUpdateVersion, "%s is fixed at level %d in Muster", u.Feature, level)
		}
	}
	if err != nil {
		resp.ErrorCode, resp.ErrorMessage, resp.Results = h.code(err), detail(err), nil
	}
	return wire.Ready(resp)
}
