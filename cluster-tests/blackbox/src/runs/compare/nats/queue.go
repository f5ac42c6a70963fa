// Fills a NATS work queue or a Tristream queue, and then receives and acknowledges ten records at a time.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// A run receives this many records for each of its --seconds.
const recordsPerSecond = 50_000
const fillBatch = 500

// The servers have this long after the load to return their memory.
const rest = 30 * time.Second

var (
	backlog = flag.Int("backlog", 0, "measure a queue that holds this multiple of the records to receive")
	kinesis = flag.Bool("kinesis", false, "--server lists the Kinesis ports of Tristream, separated by commas")
	payload = bytes.Repeat([]byte("x"), 1024)
)

type object = map[string]any

// A step moves some records, and returns their number.
type step func() int

// measureQueue reports the time of a receive with its acknowledgment as the latency.
func measureQueue(fill, work step) {
	records := recordsPerSecond * *seconds
	repeat(fill, 4, records**backlog)
	time.Sleep(warmUp)
	begin, cpu := time.Now(), cpuSeconds()
	// The rest keeps the last calls from waiting at an empty queue.
	done, latencies := repeat(work, *calls, records-10**calls)
	report := object{
		"records_per_second":       done / time.Since(begin).Seconds(),
		"core_seconds_per_million": object{"nodes": (cpuSeconds() - cpu) * 1e6 / done},
		"p50_ms":                   latencies[len(latencies)/2].Seconds() * 1e3,
		"memory_mib":               residentMiB(),
	}
	time.Sleep(rest)
	report["rested_mib"] = residentMiB()
	fmt.Printf("%s\n", must(json.Marshal(report)))
}

func repeat(work step, callers, records int) (float64, []time.Duration) {
	var done atomic.Int64
	var group sync.WaitGroup
	latencies := make([][]time.Duration, callers)
	for caller := range callers {
		group.Go(func() {
			for sent := time.Now(); done.Load() < int64(records); sent = time.Now() {
				done.Add(int64(work()))
				latencies[caller] = append(latencies[caller], time.Since(sent))
			}
		})
	}
	group.Wait()
	return float64(done.Load()), slices.Sorted(slices.Values(slices.Concat(latencies...)))
}

func natsQueue(js jetstream.JetStream, stream string) (fill, work step) {
	config := jetstream.ConsumerConfig{Durable: "work", Replicas: 3, MaxAckPending: 120_000}
	consumer := must(js.CreateConsumer(context.Background(), stream, config))
	fill = func() int {
		for range fillBatch - 1 {
			must(js.PublishAsync(stream, payload))
		}
		must(js.Publish(context.Background(), stream, payload))
		return fillBatch
	}
	// Only the last acknowledgment of a batch waits for its confirmation.
	work = func() (count int) {
		for message := range must(consumer.Fetch(10)).Messages() {
			if count++; count < 10 {
				must(0, message.Ack())
			} else {
				must(0, message.DoubleAck(context.Background()))
			}
		}
		return count
	}
	return fill, work
}

func kinesisQueue() (fill, work step) {
	call := func(operation string, input object, member string) []string {
		return values(post(rand.Int(), operation, input, new(bytes.Buffer)), member)
	}
	stream := call("DescribeStreamSummary", object{"StreamName": "work"}, "StreamARN")[0]
	sources := []object{{"StreamARN": stream}}
	queue := call("CreateQueue", object{"QueueName": "work", "StreamConfigurationList": sources}, "QueueARN")[0]
	records := make([]object, fillBatch)
	for number := range records {
		records[number] = object{"PartitionKey": strconv.Itoa(number), "Data": payload}
	}
	fill = func() int {
		return len(call("PutRecords", object{"StreamARN": stream, "Records": records}, "SequenceNumber"))
	}
	work = func() int {
		var entries []struct{ ReceiptHandle string }
		for _, handle := range call("ReceiveQueueRecords", object{"QueueARN": queue}, "ReceiptHandle") {
			entries = append(entries, struct{ ReceiptHandle string }{handle})
		}
		if failed := call("AcknowledgeQueueRecords", object{"QueueARN": queue, "Entries": entries}, "ErrorMessage"); failed != nil {
			log.Fatal(failed[0])
		}
		return len(entries)
	}
	return fill, work
}

func residentMiB() (sum float64) {
	for pid := range strings.SplitSeq(*pids, ",") {
		pages := strings.Fields(string(must(os.ReadFile("/proc/" + pid + "/statm"))))[1]
		sum += float64(must(strconv.Atoi(pages))*os.Getpagesize()) / (1 << 20)
	}
	return sum
}
