// Writes and reads three records with sarama 1.38 and its defaults, which include version 0 of the SASL handshake.
//
//	sarama138 BROKER TOPIC USER PASSWORD
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/Shopify/sarama"
)

const records = 3

type printer struct{}

func (printer) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (printer) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (printer) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for range records {
		message := <-claim.Messages()
		fmt.Println(string(message.Value))
		session.MarkMessage(message, "")
	}
	return nil
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	brokers, topic := os.Args[1:2], os.Args[2]
	config := sarama.NewConfig()
	config.Net.SASL.Enable, config.Net.SASL.User, config.Net.SASL.Password = true, os.Args[3], os.Args[4]
	config.Producer.Return.Successes = true
	config.Consumer.Offsets.Initial = sarama.OffsetOldest

	admin, err := sarama.NewClusterAdmin(brokers, config)
	check(err)
	producer, err := sarama.NewSyncProducer(brokers, config)
	check(err)
	for number := range records {
		_, _, err = producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(fmt.Sprint("record ", number))})
		check(err)
	}
	group, err := sarama.NewConsumerGroup(brokers, topic, config)
	check(err)
	check(group.Consume(context.Background(), []string{topic}, printer{}))
	check(group.Close())
	offsets, err := admin.ListConsumerGroupOffsets(topic, map[string][]int32{topic: {0}})
	check(err)
	fmt.Println("committed", offsets.GetBlock(topic, 0).Offset)
}
