// Publishes 256-byte records to a three-copy stream of JetStream or Kafka, and prints one JSON object.
//
//	replicated nats|kafka ADDRESSES STREAM leader
//	replicated nats|kafka ADDRESSES STREAM load IN_FLIGHT SECONDS
//	replicated nats|kafka ADDRESSES STREAM kill PID
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

type stream struct {
	// Creates the stream if needed. Returns its leader's number, or -1 until three copies are in sync.
	leader func() int
	// Sends a record and returns a function that waits for its acknowledgement.
	send func() func() error
}

var (
	ctx     = context.Background()
	payload = make([]byte, 256)
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func openNats(addresses, name string, failover bool) stream {
	var options []jetstream.JetStreamOpt
	if failover {
		// A publish to a dead leader is never answered. The default timeout would hide a quick election.
		options = append(options, jetstream.WithPublishAsyncTimeout(200*time.Millisecond))
	}
	js := must(jetstream.New(must(nats.Connect(addresses, nats.RetryOnFailedConnect(true))), options...))
	return stream{
		leader: func() int {
			created, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Replicas: 3})
			if err != nil {
				return -1
			}
			cluster := created.CachedInfo().Cluster
			behind := func(peer *jetstream.PeerInfo) bool { return !peer.Current }
			if cluster.Leader == "" || len(cluster.Replicas) < 2 || slices.ContainsFunc(cluster.Replicas, behind) {
				return -1
			}
			return must(strconv.Atoi(strings.TrimPrefix(cluster.Leader, "n")))
		},
		send: func() func() error {
			ack := must(js.PublishAsync(name, payload))
			return func() error {
				select {
				case <-ack.Ok():
					return nil
				case err := <-ack.Err():
					return err
				}
			}
		},
	}
}

func openKafka(addresses, name string) stream {
	retry := 100 * time.Millisecond
	client := must(kgo.NewClient(
		kgo.SeedBrokers(strings.Split(addresses, ",")...), kgo.DefaultProduceTopic(name),
		kgo.ProducerLinger(0), kgo.ProducerBatchCompression(kgo.NoCompression()),
		kgo.MetadataMinAge(retry), kgo.RetryBackoffFn(func(int) time.Duration { return retry }),
	))
	admin := kadm.NewClient(client)
	settings := map[string]*string{"min.insync.replicas": kadm.StringPtr("2")}
	if name == "flushed" {
		settings["flush.messages"] = kadm.StringPtr("1")
	}
	return stream{
		leader: func() int {
			_, _ = admin.CreateTopic(ctx, 1, 3, settings, name)
			topics, _ := admin.ListTopics(ctx, name)
			if partition := topics[name].Partitions[0]; len(partition.ISR) == 3 {
				return int(partition.Leader)
			}
			return -1
		},
		send: func() func() error {
			ack := make(chan error, 1)
			client.Produce(ctx, &kgo.Record{Value: payload}, func(_ *kgo.Record, err error) { ack <- err })
			return func() error { return <-ack }
		},
	}
}

// Keeps a window full, like `felixctl bench ingest`. The first second is not measured.
func load(target stream, window, seconds int) map[string]any {
	waits, sent := make([]func() error, window), make([]time.Time, window)
	var times []time.Duration
	begin := time.Now().Add(time.Second)
	for slot := 0; time.Since(begin).Seconds() < float64(seconds); slot = (slot + 1) % window {
		if waits[slot] != nil {
			must(0, waits[slot]())
			if now := time.Now(); now.After(begin) {
				times = append(times, now.Sub(sent[slot]))
			}
		}
		sent[slot] = time.Now()
		waits[slot] = target.send()
	}
	slices.Sort(times)
	return map[string]any{"records_per_second": len(times) / seconds, "ack_p50_us": times[len(times)/2].Microseconds()}
}

func kill(target stream, pid int) map[string]any {
	for target.send()() != nil {
	}
	must(0, syscall.Kill(pid, syscall.SIGKILL))
	killed := time.Now()
	for target.send()() != nil {
	}
	return map[string]any{"pause_seconds": time.Since(killed).Seconds()}
}

func main() {
	system, addresses, name, action := os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	number := func(index int) int { return must(strconv.Atoi(os.Args[index])) }
	var target stream
	if system == "nats" {
		target = openNats(addresses, name, action == "kill")
	} else {
		target = openKafka(addresses, name)
	}
	var result map[string]any
	switch action {
	case "load":
		result = load(target, number(5), number(6))
	case "kill":
		result = kill(target, number(5))
	default:
		leader := target.leader()
		for ; leader < 0; leader = target.leader() {
			time.Sleep(200 * time.Millisecond)
		}
		result = map[string]any{"leader": leader}
	}
	must(0, json.NewEncoder(os.Stdout).Encode(result))
}
