// Package connection connects to a node, and retries calls.
package connection

import (
	"context"
	"encoding/base64"
	"errors"
	"log"
	"math/rand"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/status"

	v1 "example/braid/v1"
)

// CallTimeout is for unary calls. gRPC has no timeout by default.
const CallTimeout = 30 * time.Second

// These take about two minutes, which outlasts an election or a node's restart.
const attemptsMax = 100

// Connect reads the environment: BRAID_CA names a CA file for TLS, BRAID_KEY is an access key (ID:SECRET), and
// USE_GZIP=1 compresses requests.
func Connect(address string) (v1.BraidClient, error) {
	caFile := os.Getenv("BRAID_CA")
	transport := grpc.WithInsecure()
	if caFile != "" {
		tls, err := credentials.NewClientTLSFromFile(caFile, "")
		if err != nil {
			return nil, err
		}
		transport = grpc.WithTransportCredentials(tls)
	}
	options := []grpc.DialOption{transport}
	if key := os.Getenv("BRAID_KEY"); key != "" {
		if caFile == "" {
			return nil, errors.New("BRAID_KEY needs BRAID_CA: without TLS, the secret would travel in clear text")
		}
		options = append(options, grpc.WithPerRPCCredentials(accessKey(key)))
	}
	if os.Getenv("USE_GZIP") == "1" {
		options = append(options, grpc.WithDefaultCallOptions(grpc.UseCompressor(gzip.Name)))
	}
	// Dial and WithInsecure work in all of grpc-go 1.x. Since 1.63, it prefers NewClient.
	channel, err := grpc.Dial(address, options...)
	if err != nil {
		return nil, err
	}
	return v1.NewBraidClient(channel), nil
}

type accessKey string

func (key accessKey) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Basic " + base64.StdEncoding.EncodeToString([]byte(key))}, nil
}

func (accessKey) RequireTransportSecurity() bool { return true }

// RetryableError is a failure after which another attempt can succeed.
type RetryableError struct {
	Message      string
	RetryAfterMs uint32
}

func (err *RetryableError) Error() string { return err.Message }

// Retry repeats attempt while its error is retryable, even if the outcome is unknown. So attempt must be idempotent.
// Each attempt has the whole timeout.
func Retry(timeout time.Duration, attempt func(context.Context) error) error {
	return RetryWithProgress(timeout, func(ctx context.Context, _ func()) error { return attempt(ctx) })
}

// RetryWithProgress is Retry for a long attempt, which calls onProgress so that earlier failures no longer count.
func RetryWithProgress(timeout time.Duration, attempt func(ctx context.Context, onProgress func()) error) error {
	for attempts := 1; ; attempts++ {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		err := attempt(ctx, func() { attempts = 1 })
		cancel()
		if err == nil {
			return nil
		}
		waitMs, retryable := retryAfterMs(err)
		if !retryable || attempts == attemptsMax {
			return err
		}
		log.Printf("retrying: %v", err)
		time.Sleep(time.Duration(int(waitMs)+rand.Intn(50*attempts)) * time.Millisecond)
	}
}

func retryAfterMs(err error) (waitMs uint32, retryable bool) {
	var retryableError *RetryableError
	if errors.As(err, &retryableError) {
		return retryableError.RetryAfterMs, true
	}
	for _, detail := range status.Convert(err).Details() {
		if detail, ok := detail.(*v1.ErrorDetail); ok {
			return detail.RetryAfterMs, detail.Retryable
		}
	}
	// No node has responded.
	code := status.Code(err)
	return 0, code == codes.Unavailable || code == codes.DeadlineExceeded
}
