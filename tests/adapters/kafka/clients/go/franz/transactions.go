package main

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"felix.test/kafka/line"
)

func transactional(ask *line.Request) []kgo.Opt {
	timeout := time.Duration(ask.TimeoutMs) * time.Millisecond
	return []kgo.Opt{kgo.TransactionalID(ask.Name), kgo.TransactionTimeout(timeout)}
}

// copyRecords writes a group's next records to another topic, in one transaction with their offsets.
func copyRecords(ctx context.Context, ask *line.Request) error {
	opts, err := options(&ask.At)
	if err != nil {
		return err
	}
	opts = append(opts, kgo.ConsumerGroup(ask.Group), kgo.ConsumeTopics(ask.Topic))
	opts = append(opts, kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	session, err := kgo.NewGroupTransactSession(append(opts, transactional(ask)...)...)
	if err != nil {
		return err
	}
	defer session.Close()
	if err := session.Begin(); err != nil {
		return err
	}
	for left := ask.Count; left > 0; {
		fetches := session.PollRecords(ctx, left)
		if err := fetches.Err(); err != nil {
			return err
		}
		for _, one := range fetches.Records() {
			if err := session.ProduceSync(ctx, &kgo.Record{Topic: ask.To, Value: one.Value}).FirstErr(); err != nil {
				return err
			}
			left--
		}
	}
	committed, err := session.End(ctx, kgo.TransactionEndTry(ask.Commit))
	if err == nil && committed != ask.Commit {
		return errors.New("the session aborted the transaction")
	}
	return err
}
