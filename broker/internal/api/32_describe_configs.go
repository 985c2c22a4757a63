package api

import (
	"cmp"
	"context"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DescribeConfigs (key 32): the settings of topics, of groups, and of this broker.
//
// Each comes with where it is from: its own, else the broker's, else the default.
// The broker's are set where it is started, so all are read-only, and there are none of
// the cluster as a whole: the broker "" has an empty list. What another broker is set to
// must be asked there. A group need not exist. A broker has one logger, and client metrics
// have no settings.
//
// Versions:
//
//	0    a setting tells whether it is the default
//	1    its source instead, and its synonyms
//	3    type and documentation
//	4    flexible
const (
	describeConfigsMax     = 4
	describeConfigsSources = 1
)

func (h *handlers) registerDescribeConfigs(srv *wire.Server) {
	srv.Register(int16(kmsg.DescribeConfigs), 0, describeConfigsMax, h.describeConfigs)
}

func (h *handlers) describeConfigs(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DescribeConfigsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		denied := make([]error, len(req.Resources))
		for i, in := range req.Resources {
			denied[i] = h.rightsOf(r).needConfigs(access.DescribeConfigs, resource{in.ResourceType, in.ResourceName})
		}
		topics, groups := h.readSettings(ctx, req, denied)
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		resp := kmsg.NewPtrDescribeConfigsResponse()
		for i := range req.Resources {
			in := &req.Resources[i]
			out := kmsg.DescribeConfigsResponseResource{ResourceType: in.ResourceType, ResourceName: in.ResourceName}
			settings, err := h.settings(ctx, in, topics, groups)
			if denied[i] != nil {
				settings, err = nil, denied[i]
			}
			out.ErrorCode, out.ErrorMessage = h.code(err, "request", "describe_configs", "resource", in.ResourceName), detail(err)
			for j := range settings {
				if s := &settings[j]; len(in.ConfigNames) == 0 || slices.Contains(in.ConfigNames, s.Name) {
					out.Configs = append(out.Configs, describeSetting(req, s))
				}
			}
			resp.Resources = append(resp.Resources, out)
		}
		if h.opts.Kafka.Topics != nil {
			h.relayDescribeConfigs(ctx, req, resp, denied)
		}
		return resp, nil
	}
}

// storedSettings is the result of reading the settings of topics or of groups.
type storedSettings struct {
	byName map[string][]Setting
	err    error
}

// readSettings reads the settings of the valid and allowed names in a request.
func (h *handlers) readSettings(ctx context.Context, req *kmsg.DescribeConfigsRequest, denied []error) (topics, groups storedSettings) {
	var topicNames, groupNames []string
	for i := range req.Resources {
		switch res := &req.Resources[i]; {
		case denied[i] != nil:
		case res.ResourceType == kmsg.ConfigResourceTypeTopic && validTopic(res.ResourceName):
			topicNames = append(topicNames, res.ResourceName)
		case res.ResourceType == kmsg.ConfigResourceTypeGroupConfig && checkConfigGroup(res.ResourceName) == nil:
			groupNames = append(groupNames, res.ResourceName)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, registryWait)
	defer cancel()
	topics.byName, topics.err = h.opts.Admin.TopicSettings(ctx, topicNames)
	groups.byName, groups.err = h.opts.Admin.GroupSettings(ctx, groupNames)
	return topics, groups
}

// settings are those of what a request names.
func (h *handlers) settings(ctx context.Context, in *kmsg.DescribeConfigsRequestResource, topics, groups storedSettings) ([]Setting, error) {
	switch in.ResourceType {
	case kmsg.ConfigResourceTypeTopic:
		switch settings, there := topics.byName[in.ResourceName]; {
		case !validTopic(in.ResourceName):
			return nil, kerr.InvalidTopicException
		case topics.err != nil:
			return nil, topics.err
		case !there:
			return nil, kerr.UnknownTopicOrPartition
		default:
			return settings, nil
		}
	case kmsg.ConfigResourceTypeGroupConfig:
		return groups.byName[in.ResourceName], cmp.Or(checkConfigGroup(in.ResourceName), groups.err)
	case kmsg.ConfigResourceTypeClientMetrics:
		return nil, nil
	case kmsg.ConfigResourceTypeBroker, kmsg.ConfigResourceTypeBrokerLogger:
		logger := in.ResourceType == kmsg.ConfigResourceTypeBrokerLogger
		if in.ResourceName == "" && !logger {
			return nil, nil
		}
		if self := strconv.Itoa(int(h.cluster.BrokerID())); in.ResourceName != self {
			return nil, refuse(kerr.InvalidRequest, "this is broker %s: ask broker %q itself", self, in.ResourceName)
		}
		if logger {
			return h.loggerSettings(ctx), nil
		}
		return h.opts.Admin.BrokerSettings(), nil
	}
	return nil, refuse(kerr.InvalidRequest, "there is no resource of type %d", in.ResourceType)
}

func describeSetting(req *kmsg.DescribeConfigsRequest, s *Setting) kmsg.DescribeConfigsResponseResourceConfig {
	c := kmsg.NewDescribeConfigsResponseResourceConfig()
	c.Name, c.Value, c.ReadOnly, c.IsSensitive, c.ConfigType = s.Name, s.told(), s.ReadOnly, s.Sensitive, s.Type
	if req.Version >= describeConfigsSources {
		c.Source = s.Source
	} else {
		c.IsDefault = s.Source == kmsg.ConfigSourceDefaultConfig
	}
	if req.IncludeDocumentation {
		c.Documentation = &s.Documentation
	}
	if !req.IncludeSynonyms {
		return c
	}
	for i := range s.Synonyms {
		from := &s.Synonyms[i]
		synonym := kmsg.DescribeConfigsResponseResourceConfigConfigSynonym{Name: from.Name, Source: from.Source}
		if !s.Sensitive {
			synonym.Value = &from.Value
		}
		c.ConfigSynonyms = append(c.ConfigSynonyms, synonym)
	}
	return c
}
