package access

import (
	"fmt"
	"slices"
	"strings"
)

// An Operation is what a client does to a resource. The numbers are Kafka's.
type Operation int8

// The operations. Muster stores ACLs for the last three, but no request needs them.
const (
	All Operation = iota + 2
	Read
	Write
	Create
	Delete
	Alter
	Describe
	ClusterAction
	DescribeConfigs
	AlterConfigs
	IdempotentWrite
	CreateTokens
	DescribeTokens
	TwoPhaseCommit
)

// A ResourceType is a kind of resource. The numbers are Kafka's.
type ResourceType int8

// The resource types. Muster stores ACLs for the last two, but no request needs them.
const (
	TypeTopic ResourceType = iota + 2
	TypeGroup
	TypeCluster
	TypeTransactionalID
	TypeDelegationToken
	TypeUser
)

// An enum has the names of Kafka's numbers from 2 on; 0 means unknown, and 1 means any.
type enum []string

var (
	operations = enum{"all", "read", "write", "create", "delete", "alter", "describe", "cluster-action",
		"describe-configs", "alter-configs", "idempotent-write", "create-tokens", "describe-tokens", "two-phase-commit"}
	resourceTypes = enum{"topic", "group", "cluster", "transactional-id", "delegation-token", "user"}
)

func (e enum) has(n int8) bool { return n >= 2 && int(n)-2 < len(e) }

func (e enum) name(n int8) string {
	if !e.has(n) {
		return fmt.Sprint(n)
	}
	return e[n-2]
}

func (e enum) parse(noun string, text []byte, n *int8) error {
	letters := func(s string) string { return strings.ReplaceAll(strings.ReplaceAll(s, "-", ""), "_", "") }
	i := slices.IndexFunc(e, func(name string) bool { return strings.EqualFold(letters(name), letters(string(text))) })
	if i < 0 {
		return fmt.Errorf("unknown %s %.40q: want one of %s", noun, text, strings.Join(e, ", "))
	}
	*n = int8(i + 2)
	return nil
}

func (o Operation) String() string { return operations.name(int8(o)) }

// MarshalText returns the operation's name.
func (o Operation) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

// UnmarshalText accepts describe-configs, DescribeConfigs and DESCRIBE_CONFIGS alike.
func (o *Operation) UnmarshalText(text []byte) error {
	return operations.parse("operation", text, (*int8)(o))
}

// implies reports whether allowing o also allows another operation.
func (o Operation) implies(other Operation) bool {
	switch o {
	case Read, Write, Delete, Alter:
		return other == Describe
	case AlterConfigs:
		return other == DescribeConfigs
	}
	return false
}

func (t ResourceType) String() string { return resourceTypes.name(int8(t)) }

// MarshalText returns the type's name.
func (t ResourceType) MarshalText() ([]byte, error) { return []byte(t.String()), nil }

// UnmarshalText parses a type's name.
func (t *ResourceType) UnmarshalText(text []byte) error {
	return resourceTypes.parse("resource type", text, (*int8)(t))
}

// Operations returns the bits 1<<operation of the operations that apply to the type.
func (t ResourceType) Operations() int32 {
	const configs = 1<<DescribeConfigs | 1<<AlterConfigs
	switch t {
	case TypeTopic:
		return 1<<Read | 1<<Write | 1<<Create | 1<<Delete | 1<<Alter | 1<<Describe | configs
	case TypeGroup:
		return 1<<Read | 1<<Delete | 1<<Describe | configs
	case TypeCluster:
		return 1<<Create | 1<<Alter | 1<<Describe | 1<<ClusterAction | 1<<IdempotentWrite | configs
	case TypeTransactionalID:
		return 1<<Write | 1<<Describe | 1<<TwoPhaseCommit
	}
	return 0
}

// A Resource is what an operation applies to.
type Resource struct {
	Type ResourceType `json:"resource_type"`
	Name string       `json:"resource_name"`
}

// Topic returns the resource of a topic.
func Topic(name string) Resource { return Resource{TypeTopic, name} }

// Group returns the resource of a group.
func Group(name string) Resource { return Resource{TypeGroup, name} }

// TransactionalID returns the resource of a transactional id.
func TransactionalID(id string) Resource { return Resource{TypeTransactionalID, id} }

// Cluster returns the resource of the cluster.
func Cluster() Resource { return Resource{TypeCluster, "kafka-cluster"} }
