package main

import (
	"context"
	"time"

	"github.com/IBM/sarama"

	"felix.test/kafka/line"
)

func transactional(ask *line.Request) (sarama.SyncProducer, error) {
	config, err := configure(&ask.At)
	if err != nil {
		return nil, err
	}
	config.Producer.Idempotent, config.Producer.RequiredAcks, config.Net.MaxOpenRequests = true, sarama.WaitForAll, 1
	config.Producer.Transaction.ID = ask.Name
	config.Producer.Transaction.Timeout = time.Duration(ask.TimeoutMs) * time.Millisecond
	return sarama.NewSyncProducer([]string{ask.At.Bootstrap}, config)
}

func end(producer sarama.SyncProducer, commit bool) error {
	if commit {
		return producer.CommitTxn()
	}
	return producer.AbortTxn()
}

// A copier is a member of a group that ends its session after one transaction.
type copier struct {
	ask      *line.Request
	producer sarama.SyncProducer
	err      error
}

func (*copier) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*copier) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (it *copier) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	it.err = it.transact(sarama.NewConsumerGroupMetadataFromSession(session, it.ask.Group, nil), claim)
	return nil
}

func (it *copier) transact(group *sarama.ConsumerGroupMetadata, claim sarama.ConsumerGroupClaim) error {
	if err := it.producer.BeginTxn(); err != nil {
		return err
	}
	for range it.ask.Count {
		one, more := <-claim.Messages()
		if !more {
			return context.Canceled
		}
		copied := &sarama.ProducerMessage{Topic: it.ask.To, Value: sarama.ByteEncoder(one.Value)}
		if _, _, err := it.producer.SendMessage(copied); err != nil {
			return err
		}
		if err := it.producer.AddMessageToTxnWithGroupMetadata(one, group, nil); err != nil {
			return err
		}
	}
	return end(it.producer, it.ask.Commit)
}

// copyRecords writes a group's next records to another topic, in one transaction with their offsets.
func copyRecords(ctx context.Context, ask *line.Request) error {
	producer, err := transactional(ask)
	if err != nil {
		return err
	}
	defer producer.Close()
	config, err := configure(&ask.At)
	if err != nil {
		return err
	}
	config.Consumer.IsolationLevel = sarama.ReadCommitted
	group, err := sarama.NewConsumerGroup([]string{ask.At.Bootstrap}, ask.Group, config)
	if err != nil {
		return err
	}
	defer group.Close()
	member := &copier{ask: ask, producer: producer}
	if err := group.Consume(ctx, []string{ask.Topic}, member); err != nil {
		return err
	}
	return member.err
}
