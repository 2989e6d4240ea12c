package main

import (
	"encoding/json"
	"errors"
	"os"
	"sync"
)

type position struct {
	SequenceNumber string `json:"sequenceNumber"`
	NextOffset     uint64 `json:"nextOffset"`
	Finished       bool   `json:"finished"`
}

// positions keeps each shard's position in a file. It is safe for concurrent use.
type positions struct {
	file    string
	mutex   sync.Mutex
	byShard map[string]position
}

func loadPositions(file string) (*positions, error) {
	loaded := &positions{file: file, byShard: map[string]position{}}
	text, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		return loaded, nil
	}
	if err != nil {
		return nil, err
	}
	return loaded, json.Unmarshal(text, &loaded.byShard)
}

func (p *positions) get(shardID string) position {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	return p.byShard[shardID]
}

func (p *positions) save(shardID string, next position) error {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.byShard[shardID] = next
	text, err := json.Marshal(p.byShard)
	if err != nil {
		return err
	}
	if err := os.WriteFile(p.file+".new", text, 0o644); err != nil {
		return err
	}
	return os.Rename(p.file+".new", p.file)
}
