// Makes concurrent calls with one client of the Go SDK 1 or 2, which has its defaults.
// The arguments are the version and the endpoint. bridge.py describes the input and the output.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"reflect"
	"strings"

	aws2 "github.com/aws/aws-sdk-go-v2/aws"
	kinesis2 "github.com/aws/aws-sdk-go-v2/service/kinesis"
	aws1 "github.com/aws/aws-sdk-go/aws"
	"github.com/aws/aws-sdk-go/aws/awserr"
	"github.com/aws/aws-sdk-go/aws/credentials"
	"github.com/aws/aws-sdk-go/aws/session"
	kinesis1 "github.com/aws/aws-sdk-go/service/kinesis"
	"github.com/aws/smithy-go"
)

type object = map[string]any

type call struct {
	ID        int
	Operation string
	Members   json.RawMessage
}

func connect(version, endpoint string) any {
	if version == "1" {
		keys := credentials.NewStaticCredentials("test", "test", "")
		config := aws1.NewConfig().WithRegion("us-east-1").WithEndpoint(endpoint).WithCredentials(keys)
		return kinesis1.New(session.Must(session.NewSession(config)))
	}

	keys := aws2.CredentialsProviderFunc(func(context.Context) (aws2.Credentials, error) {
		return aws2.Credentials{AccessKeyID: "test", SecretAccessKey: "test"}, nil
	})
	return kinesis2.New(kinesis2.Options{Region: "us-east-1", BaseEndpoint: &endpoint, Credentials: keys})
}

// codeOf returns the code of an error of the service, and nothing for any other error.
func codeOf(err error) string {
	var first awserr.RequestFailure
	if errors.As(err, &first) && first.StatusCode() >= 400 {
		return first.Code()
	}

	var second smithy.APIError
	if errors.As(err, &second) {
		return second.ErrorCode()
	}
	return ""
}

// perform uses the methods that take a context and an input, which both versions have.
func perform(sdk any, it call) object {
	name := strings.ToUpper(it.Operation[:1]) + it.Operation[1:]
	if _, isFirst := sdk.(*kinesis1.Kinesis); isFirst {
		name += "WithContext"
	}
	method := reflect.ValueOf(sdk).MethodByName(name)

	input := reflect.New(method.Type().In(1).Elem())
	if err := json.Unmarshal(it.Members, input.Interface()); err != nil {
		log.Fatal(err)
	}

	results := method.Call([]reflect.Value{reflect.ValueOf(context.Background()), input})
	if err, hasFailed := results[1].Interface().(error); hasFailed {
		return object{"id": it.ID, "error": object{"Code": codeOf(err), "Message": err.Error()}}
	}
	return object{"id": it.ID, "response": results[0].Interface()}
}

func main() {
	sdk := connect(os.Args[1], os.Args[2])

	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		var it call
		if err := json.Unmarshal(lines.Bytes(), &it); err != nil {
			log.Fatal(err)
		}

		go func() {
			line, err := json.Marshal(perform(sdk, it))
			if err != nil {
				log.Fatal(err)
			}
			fmt.Println(string(line))
		}()
	}
}
