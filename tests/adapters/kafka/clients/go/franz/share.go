package main

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"felix.test/kafka/line"
)

// shareMember is a member of a share group, which acknowledges each record explicitly.
type shareMember struct {
	client  *kgo.Client
	polled  []*kgo.Record
	refused atomic.Bool
}

var shareMembers = map[string]*shareMember{}

func shareJoin(ask *line.Request) (_ any, err error) {
	it := new(shareMember)
	note := func(_ *kgo.Client, results kgo.ShareAckResults) {
		if !results.Ok() {
			it.refused.Store(true)
		}
	}
	it.client, err = connect(&ask.At, kgo.ShareGroup(ask.Group), kgo.ConsumeTopics(ask.Topic),
		kgo.ShareAckCallback(note), kgo.FetchMaxWait(200*time.Millisecond))
	shareMembers[ask.Member] = it
	return nil, err
}

// poll returns the value and delivery count of each record.
func (it *shareMember) poll(ctx context.Context) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
	defer cancel()
	fetches := it.client.PollFetches(ctx)
	if err := fetches.Err(); err != nil && !errors.Is(err, context.DeadlineExceeded) {
		return nil, err
	}
	it.polled = fetches.Records()
	found := [][]any{}
	for _, record := range it.polled {
		found = append(found, []any{string(record.Value), record.DeliveryCount()})
	}
	return found, nil
}

// acknowledge gives each record of the last poll its type, and returns whether the broker accepted that.
func (it *shareMember) acknowledge(ctx context.Context, types []int8) (any, error) {
	for index, record := range it.polled {
		record.Ack(kgo.AckStatus(types[index]))
	}
	err := it.client.FlushAcks(ctx)
	return !it.refused.Swap(false), err
}
