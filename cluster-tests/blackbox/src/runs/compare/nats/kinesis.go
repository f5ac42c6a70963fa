// Calls the Kinesis API. Parsing all of the JSON would take more CPU time than the servers do.
package main

import (
	"bytes"
	"encoding/json"
	"log"
	"net/http"
	"strings"
)

var client = http.Client{Timeout: callLimit, Transport: &http.Transport{MaxIdleConnsPerHost: 1024, ReadBufferSize: 32 << 10}}

// post calls one node, and reads its response into output. Any failure ends the run.
func post(node int, operation string, input object, output *bytes.Buffer) []byte {
	nodes := strings.Split(*server, ",")
	body := bytes.NewReader(must(json.Marshal(input)))
	request := must(http.NewRequest("POST", "http://"+nodes[node%len(nodes)], body))
	request.Header.Set("Content-Type", "application/x-amz-json-1.1")
	request.Header.Set("X-Amz-Target", "Kinesis_20131202."+operation)
	response := must(client.Do(request))
	defer response.Body.Close()
	output.Reset()
	output.Grow(int(response.ContentLength) + bytes.MinRead)
	if must(output.ReadFrom(response.Body)); response.StatusCode != http.StatusOK {
		log.Fatalf("%s failed: %s", operation, output)
	}
	return output.Bytes()
}

// values returns those of a string member.
func values(body []byte, member string) (found []string) {
	for _, rest := range bytes.Split(body, []byte(`"`+member+`":"`))[1:] {
		found = append(found, string(rest[:bytes.IndexByte(rest, '"')]))
	}
	return found
}
