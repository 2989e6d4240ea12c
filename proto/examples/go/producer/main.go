// Producer stores the lines of its input, KEY<tab>DATA, exactly once and in each key's order.
//
//	producer ADDRESS STREAM NAME < FILE
//
// A record's number is its line number. After a failure, run it again with the same NAME and FILE: it stores the rest.
package main

import (
	"bufio"
	"context"
	"crypto/md5"
	"errors"
	"fmt"
	"log"
	"math/big"
	"os"
	"strings"

	v1 "example/braid/v1"
	"example/connection"
)

const (
	batchRecords = 500
	// A shard admits all of a call's numbered records or none, so stay well below the 1 MiB that it takes in a second.
	batchBytes = 128 << 10
	// No stream takes a record above 10 MiB.
	lineBytesMax = 11 << 20
)

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: producer ADDRESS STREAM NAME < FILE")
	}
	if err := produce(os.Args[1], os.Args[2], os.Args[3]); err != nil {
		log.Fatal(err)
	}
}

func produce(address, stream, name string) error {
	node, err := connection.Connect(address)
	if err != nil {
		return err
	}
	// This fences all earlier runs with the same name.
	var opened *v1.OpenProducerResponse
	err = connection.Retry(connection.CallTimeout, func(ctx context.Context) (err error) {
		opened, err = node.OpenProducer(ctx, &v1.OpenProducerRequest{StreamName: stream, Producer: name})
		return err
	})
	if err != nil {
		return err
	}

	request := &v1.PutRecordsRequest{StreamName: stream, Producer: &v1.ProducerRun{Name: name, Epoch: opened.Epoch}}
	// One call at a time keeps the order. A retry repeats the whole call: the cluster appends only what it lacks.
	send := func() error {
		return connection.Retry(connection.CallTimeout, func(ctx context.Context) error { return put(ctx, node, request) })
	}
	requestBytes := 0
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, lineBytesMax)
	for number := uint64(1); lines.Scan(); number++ {
		key, data, found := strings.Cut(lines.Text(), "\t")
		if !found {
			return fmt.Errorf("line %d has no tab after its key", number)
		}
		if isStored(opened, key, number) {
			continue
		}
		record := &v1.PutRecordsRequestEntry{PartitionKey: key, Data: []byte(data), Number: number}
		request.Records = append(request.Records, record)
		requestBytes += len(key) + len(data)
		if len(request.Records) == batchRecords || requestBytes >= batchBytes {
			if err := send(); err != nil {
				return err
			}
			request.Records = nil
			requestBytes = 0
		}
	}
	if lines.Err() != nil || len(request.Records) == 0 {
		return lines.Err()
	}
	return send()
}

// isStored says whether an earlier run has stored the record. Its hash key is the MD5 of its key, as a big-endian number.
func isStored(opened *v1.OpenProducerResponse, key string, number uint64) bool {
	digest := md5.Sum([]byte(key))
	hashKey := new(big.Int).SetBytes(digest[:])
	for _, stored := range opened.Stored {
		start, _ := new(big.Int).SetString(stored.HashKeyRange.StartingHashKey, 10)
		end, _ := new(big.Int).SetString(stored.HashKeyRange.EndingHashKey, 10)
		if start.Cmp(hashKey) <= 0 && hashKey.Cmp(end) <= 0 && number <= stored.Number {
			return true
		}
	}
	return false
}

// put makes one attempt, which fails unless all records are appended.
func put(ctx context.Context, node v1.BraidClient, request *v1.PutRecordsRequest) error {
	response, err := node.PutRecords(ctx, request)
	if err != nil || response.FailedRecordCount == 0 {
		return err
	}
	failure := &connection.RetryableError{}
	for _, result := range response.Records {
		if result.Outcome == v1.Outcome_OUTCOME_APPENDED {
			continue
		}
		// Nodes before version 0.3.0 leave Retryable unset.
		if result.Retryable != nil && !*result.Retryable {
			return errors.New(result.ErrorMessage)
		}
		if result.RetryAfterMs >= failure.RetryAfterMs {
			failure.Message = result.ErrorMessage
			failure.RetryAfterMs = result.RetryAfterMs
		}
	}
	return failure
}
