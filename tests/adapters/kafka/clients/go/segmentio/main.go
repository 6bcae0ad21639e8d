// Prints the values of a topic's first partition, as segmentio/kafka-go delivers them, until it has printed "end".
//
// Usage: segmentio BOOTSTRAP TOPIC
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"github.com/segmentio/kafka-go"
)

func main() {
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers:     strings.Split(os.Args[1], ","),
		Topic:       os.Args[2],
		ErrorLogger: kafka.LoggerFunc(log.Printf),
	})
	for {
		message, err := reader.ReadMessage(context.Background())
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%q\n", message.Value)
		if string(message.Value) == "end" {
			return
		}
	}
}
