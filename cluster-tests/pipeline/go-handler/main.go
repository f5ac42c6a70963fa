// A Lambda handler as people write it for AWS. It appends the data of each record to the file $OUT.
package main

import (
	"context"
	"errors"
	"os"

	"github.com/aws/aws-lambda-go/events"
	"github.com/aws/aws-lambda-go/lambda"
)

func handle(_ context.Context, event events.KinesisEvent) error {
	var lines []byte
	for _, record := range event.Records {
		if string(record.Kinesis.Data) == "poison" {
			return errors.New("poison record")
		}
		lines = append(append(lines, record.Kinesis.Data...), '\n')
	}
	out, err := os.OpenFile(os.Getenv("OUT"), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer out.Close()
	_, err = out.Write(lines)
	return err
}

func main() {
	lambda.Start(handle)
}
