// Package suites imports the clients, so that `go mod tidy` pins them and the dependencies of their tests.
package suites

import (
	_ "github.com/segmentio/kafka-go"
	_ "github.com/twmb/franz-go/pkg/kgo"
)
