// Reads every shard with GetRecords: a backlog from the disk beside a live writer, or nothing five times a second.
package main

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io/fs"
	"log"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// A drain reads this many bytes for each of its --seconds.
	backlogPerSecond = 150_000 << 10
	pollPause        = 200 * time.Millisecond
	livePause        = 20 * time.Millisecond
)

var (
	reads       = flag.String("reads", "", "drain or polls")
	dataDir     = flag.String("data-dir", "", "the directory whose segments leave the page cache before a drain")
	recordBytes = flag.Int("record-bytes", 1024, "the size of the backlog's records")
)

type timings struct {
	sync.Mutex
	all []time.Duration
}

func (t *timings) add(since time.Time) {
	t.Lock()
	defer t.Unlock()
	t.all = append(t.all, time.Since(since))
}

func measureReads() {
	createStream("read", *shards)
	measure := poll
	var storing object
	if *reads == "drain" {
		measure, storing = prepareDrain()
	}
	time.Sleep(warmUp)
	var latencies timings
	begin, cpu := time.Now(), cpuSeconds()
	done, reading := diskWork(readsColumn, func() float64 { return measure(&latencies) })
	slices.Sort(latencies.all)
	fmt.Printf("%s\n", must(json.Marshal(object{
		"records_per_second":       done / time.Since(begin).Seconds(),
		"core_seconds_per_million": object{"nodes": (cpuSeconds() - cpu) * 1e6 / done},
		"p50_ms":                   latencies.all[len(latencies.all)/2].Seconds() * 1e3,
		"disk":                     object{"writes": storing, "reads": reading},
	})))
}

func poll(latencies *timings) float64 {
	end := time.Now().Add(time.Duration(*seconds) * time.Second)
	atEveryShard(func(read func() []byte) {
		for time.Sleep(rand.N(pollPause)); time.Now().Before(end); time.Sleep(pollPause) {
			sent := time.Now()
			read()
			latencies.add(sent)
		}
	})
	return float64(len(latencies.all))
}

// prepareDrain stores a backlog. It returns the function that drains it, and what storing cost the disk.
func prepareDrain() (func(*timings) float64, object) {
	createStream("live", 4)
	data := bytes.Repeat([]byte("x"), *recordBytes)
	stored, storing := diskWork(writesColumn, func() float64 {
		stored, _ := repeat(func() int { return put("read", fillBatch, data) }, 4, *seconds*backlogPerSecond/len(data))
		return stored
	})
	must(0, filepath.WalkDir(*dataDir, func(path string, _ fs.DirEntry, err error) error {
		if filepath.Ext(path) == ".seg" {
			return exec.Command("dd", "if="+path, "iflag=nocache", "count=0").Run()
		}
		return err
	}))
	return func(latencies *timings) float64 {
		var received atomic.Int64
		var writers sync.WaitGroup
		// A put begins when it is due, so that a stall is not hidden.
		writers.Go(func() {
			for due := time.Now(); received.Load() < int64(stored); due = due.Add(livePause) {
				time.Sleep(time.Until(due))
				writers.Go(func() { put("live", 1, payload); latencies.add(due) })
			}
		})
		atEveryShard(func(read func() []byte) {
			for count := 1; count > 0; {
				count = bytes.Count(read(), []byte(`{"SequenceNumber"`))
				received.Add(int64(count))
			}
		})
		if received.Load() != int64(stored) {
			log.Fatalf("%d of %.0f records were read", received.Load(), stored)
		}
		writers.Wait()
		return stored
	}, storing
}

// atEveryShard runs one reader for each shard, of which a third read at the shard's leader.
func atEveryShard(reader func(read func() []byte)) {
	var group sync.WaitGroup
	for shard := range *shards {
		group.Go(func() {
			node, output := shard+shard/3, new(bytes.Buffer)
			from := object{"StreamName": "read", "ShardId": fmt.Sprintf("shardId-%012d", shard), "ShardIteratorType": "TRIM_HORIZON"}
			iterator := values(post(node, "GetShardIterator", from, output), "ShardIterator")[0]
			reader(func() []byte {
				page := post(node, "GetRecords", object{"ShardIterator": iterator}, output)
				iterator = values(page[bytes.LastIndexByte(page, ']'):], "NextShardIterator")[0]
				return page
			})
		})
	}
	group.Wait()
}

func put(stream string, count int, data []byte) int {
	records := make([]object, count)
	for number := range records {
		records[number] = object{"PartitionKey": strconv.Itoa(rand.Int()), "Data": data}
	}
	response := post(rand.Int(), "PutRecords", object{"StreamName": stream, "Records": records}, new(bytes.Buffer))
	if failed := values(response, "ErrorMessage"); failed != nil {
		log.Fatal(failed[0])
	}
	return count
}

func createStream(name string, count int) {
	output := new(bytes.Buffer)
	post(0, "CreateStream", object{"StreamName": name, "ShardCount": count}, output)
	for began := time.Now(); time.Since(began) < startLimit; time.Sleep(pollPause) {
		if values(post(0, "DescribeStreamSummary", object{"StreamName": name}, output), "StreamStatus")[0] == "ACTIVE" {
			return
		}
	}
	log.Fatalf("%s is not active after %v", name, startLimit)
}
