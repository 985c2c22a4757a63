// Package tests tests whole daemons in front of a fake Kafka: producing, fetching, the mirror of
// topics, holds, and the acceptance table of package authority.
package tests
