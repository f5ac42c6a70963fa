// Publishes to NATS JetStream as `tristream bench put --json` puts to Tristream, with the same
// report. Each shard becomes a stream with three replicas on disk.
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
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	warmUp     = 2 * time.Second
	startLimit = 2 * time.Minute
	callLimit  = 30 * time.Second
)

var (
	server  = flag.String("server", "", "host:port of a server")
	pids    = flag.String("pids", "", "process IDs of all servers, separated by commas")
	shards  = flag.Int("shards", 4, "number of streams")
	calls   = flag.Int("calls", 64, "number of concurrent calls, which share one connection")
	seconds = flag.Int("seconds", 10, "seconds to measure, after the warm-up")
)

func main() {
	log.SetFlags(0)
	flag.Parse()
	if *server == "" || *pids == "" {
		log.Fatal("--server and --pids are required")
	}
	if *reads != "" {
		measureReads()
		return
	}
	if *kinesis {
		measureQueue(kinesisQueue())
		return
	}
	connection := must(nats.Connect(*server, nats.NoReconnect(), nats.Timeout(callLimit)))
	js := must(jetstream.New(connection, jetstream.WithDefaultTimeout(callLimit)))
	streams := make([]string, *shards)
	for number := range streams {
		streams[number] = fmt.Sprint("stream-", number)
	}
	create(js, streams[0], 250*time.Millisecond)
	if *backlog > 0 {
		measureQueue(natsQueue(js, streams[0]))
		return
	}
	var group sync.WaitGroup
	for _, name := range streams[1:] {
		group.Go(func() { create(js, name, 2*time.Second) })
	}
	group.Wait()

	begin := time.Now().Add(warmUp)
	end := begin.Add(time.Duration(*seconds) * time.Second)
	latencies := make([][]time.Duration, *calls)
	for caller := range latencies {
		group.Go(func() { latencies[caller] = publish(js, streams, begin, end) })
	}
	time.Sleep(time.Until(begin))
	before := cpuSeconds()
	time.Sleep(time.Until(end))
	cpu := cpuSeconds() - before
	group.Wait()

	all := slices.Concat(latencies...)
	if len(all) == 0 {
		log.Fatal("no record was acknowledged: measure for more seconds")
	}
	slices.Sort(all)
	fmt.Printf("%s\n", must(json.Marshal(map[string]any{
		"records_per_second":       float64(len(all)) / float64(*seconds),
		"p50_ms":                   all[len(all)/2].Seconds() * 1e3,
		"core_seconds_per_million": map[string]any{"nodes": cpu * 1e6 / float64(len(all))},
	})))
}

// create retries, because a cluster that is still forming rejects or ignores the request.
func create(js jetstream.JetStream, name string, timeout time.Duration) {
	config := jetstream.StreamConfig{Name: name, Replicas: 3, Storage: jetstream.FileStorage}
	if *backlog > 0 {
		config.Retention = jetstream.WorkQueuePolicy
	}
	began := time.Now()
	for {
		ctx, cancel := context.WithTimeout(context.Background(), timeout+time.Since(began)/4)
		stream, err := js.CreateStream(ctx, config)
		cancel()
		if err == nil && stream.CachedInfo().Cluster != nil && stream.CachedInfo().Cluster.Leader != "" {
			return
		}
		if time.Since(began) > startLimit {
			log.Fatalf("%s has no leader after %v; last error: %v", name, startLimit, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// publish returns the latencies of the calls that were acknowledged between begin and end.
// Any failure ends the run.
func publish(js jetstream.JetStream, streams []string, begin, end time.Time) []time.Duration {
	var latencies []time.Duration
	data := bytes.Repeat([]byte("x"), 1024)
	// A new stream can have a leader before it responds, for longer than the client's two retries.
	patience := jetstream.WithRetryAttempts(int(callLimit / jetstream.DefaultPubRetryWait))
	for sent := time.Now(); sent.Before(end); sent = time.Now() {
		must(js.Publish(context.Background(), streams[rand.IntN(len(streams))], data, patience))
		if now := time.Now(); now.After(begin) && now.Before(end) {
			latencies = append(latencies, now.Sub(sent))
		}
	}
	return latencies
}

// cpuSeconds adds up the servers' utime and stime, which Linux reports in hundredths of a second.
func cpuSeconds() (sum float64) {
	for pid := range strings.SplitSeq(*pids, ",") {
		stat := string(must(os.ReadFile("/proc/" + pid + "/stat")))
		fields := strings.Fields(stat[strings.LastIndex(stat, ")")+1:])
		if fields[0] == "Z" {
			log.Fatalf("the server with process ID %s has exited", pid)
		}
		sum += float64(must(strconv.Atoi(fields[11]))+must(strconv.Atoi(fields[12]))) / 100
	}
	return sum
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
