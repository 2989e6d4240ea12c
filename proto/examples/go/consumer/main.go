// Consumer prints a stream's records, KEY<tab>DATA, in each key's order, until it is stopped. It reports any that it
// has missed.
//
//	consumer ADDRESS STREAM POSITIONS_FILE
//
// It saves its positions after it has printed, so a crash may repeat each shard's last event.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"time"

	v1 "example/braid/v1"
	"example/connection"
)

const (
	// The node ends a subscription after five minutes.
	subscriptionTimeout = 330 * time.Second
	listInterval        = time.Second
)

type consumer struct {
	node      v1.BraidClient
	stream    string
	positions *positions
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: consumer ADDRESS STREAM POSITIONS_FILE")
	}
	node, err := connection.Connect(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	saved, err := loadPositions(os.Args[3])
	if err != nil {
		log.Fatal(err)
	}
	c := consumer{node: node, stream: os.Args[2], positions: saved}
	log.Fatal(c.followShards())
}

// followShards starts to read each shard once its parents are finished. It returns only after an error.
func (c consumer) followShards() error {
	started := map[string]bool{}
	for ; ; time.Sleep(listInterval) {
		shards, err := c.listShards()
		if err != nil {
			return err
		}
		for id, shard := range shards {
			if started[id] {
				continue
			}
			ready, err := c.finishParents(shard, shards)
			if err != nil {
				return err
			}
			if ready {
				started[id] = true
				go c.readShard(shard)
			}
		}
	}
}

func (c consumer) listShards() (map[string]*v1.Shard, error) {
	shards := map[string]*v1.Shard{}
	err := connection.Retry(connection.CallTimeout, func(ctx context.Context) error {
		request := &v1.ListShardsRequest{StreamName: c.stream}
		for {
			page, err := c.node.ListShards(ctx, request)
			if err != nil {
				return err
			}
			for _, shard := range page.Shards {
				shards[shard.ShardId] = shard
			}
			if page.NextToken == "" {
				return nil
			}
			request.NextToken = page.NextToken
		}
	})
	return shards, err
}

// finishParents gives up the parents that have expired, and says whether all are finished. A key's older records are
// in the parents: one after a split, two after a merge.
func (c consumer) finishParents(shard *v1.Shard, listed map[string]*v1.Shard) (bool, error) {
	for _, id := range []string{shard.ParentShardId, shard.AdjacentParentShardId} {
		if id == "" || c.positions.get(id).Finished {
			continue
		}
		if listed[id] != nil {
			return false, nil
		}
		log.Printf("missed the end of %s: the shard has expired", id)
		if err := c.positions.save(id, position{Finished: true}); err != nil {
			return false, err
		}
	}
	return true, nil
}

func (c consumer) readShard(shard *v1.Shard) {
	for !c.positions.get(shard.ShardId).Finished {
		err := connection.RetryWithProgress(subscriptionTimeout, func(ctx context.Context, onProgress func()) error {
			return c.subscribe(ctx, shard, onProgress)
		})
		if err != nil {
			log.Fatal(err)
		}
	}
}

func (c consumer) subscribe(ctx context.Context, shard *v1.Shard, onProgress func()) error {
	events, err := c.node.SubscribeToShard(ctx, &v1.SubscribeToShardRequest{
		StreamName:       c.stream,
		ShardId:          shard.ShardId,
		StartingPosition: startingPosition(shard, c.positions.get(shard.ShardId)),
		Reader:           "example", // its name in `braid consumer lag`
	})
	if err != nil {
		return err
	}
	for {
		event, err := events.Recv()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
		if err := c.handle(shard.ShardId, event); err != nil {
			return err
		}
		onProgress()
	}
}

func startingPosition(shard *v1.Shard, saved position) *v1.StartingPosition {
	if saved.SequenceNumber != "" {
		return &v1.StartingPosition{
			Type:           v1.ShardIteratorType_SHARD_ITERATOR_TYPE_AFTER_SEQUENCE_NUMBER,
			SequenceNumber: saved.SequenceNumber,
		}
	}
	// Unlike TRIM_HORIZON, this makes Missed count from offset 0.
	return &v1.StartingPosition{
		Type:           v1.ShardIteratorType_SHARD_ITERATOR_TYPE_AT_SEQUENCE_NUMBER,
		SequenceNumber: shard.SequenceNumberRange.StartingSequenceNumber,
	}
}

func (c consumer) handle(shardID string, event *v1.SubscribeToShardEvent) error {
	if event.Missed > 0 {
		log.Printf("missed %d records of %s", event.Missed, shardID)
	}
	nextOffset := c.positions.get(shardID).NextOffset + event.Missed
	for _, record := range event.Records {
		// Nodes before version 0.3.0 leave Offset unset.
		if record.Offset != nil && *record.Offset != nextOffset {
			return fmt.Errorf("expected offset %d of %s, got %d", nextOffset, shardID, *record.Offset)
		}
		if _, err := fmt.Printf("%s\t%s\n", record.PartitionKey, record.Data); err != nil {
			return err
		}
		nextOffset++
	}
	return c.positions.save(shardID, position{
		SequenceNumber: event.ContinuationSequenceNumber,
		NextOffset:     nextOffset,
		Finished:       event.EndOfShard,
	})
}
