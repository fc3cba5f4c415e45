// Writers and a consumer for Quorate's HTTP API, with the standard library only.
//
//	client append STREAM            appends each line of stdin once, with an idempotency key
//	client load STREAM PRODUCER     appends stdin in batches; a second run resumes the first
//	client consume STREAM CONSUMER  prints each record as JSON, until SIGINT or SIGTERM
//
// API_URL lists the agents, separated by commas. API_TOKEN and API_CA_FILE are optional.
package main

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"
)

const (
	batchRecords = 100
	// Longer than an agent holds a request: 10 s for `timeout`, plus 5 s for `wait`.
	attemptTimeout = 20 * time.Second
	retryTimeout   = 2 * time.Minute
	// Well within a consumer's lease, which is 10 s by default.
	renewInterval = 2 * time.Second
)

// Problem is an error response.
type Problem struct {
	Status int
	Code   string
	Detail string
	First  uint64 // With the code "trimmed": the first available offset.

	// With the code "trimmed": keys of a compacted topic may have been deleted.
	DiscardState bool `json:"discard_state"`
}

func (p *Problem) Error() string { return fmt.Sprintf("status %d: %s", p.Status, p.Detail) }

// Client sends requests to one agent, and moves to the next when that one fails.
// It is not safe for concurrent use.
type Client struct {
	urls    []string
	current int
	token   string
	http    *http.Client
}

// NewClient returns a client. Without caFile it trusts the system's authorities.
func NewClient(urls []string, token, caFile string) (*Client, error) {
	transport := http.DefaultTransport.(*http.Transport).Clone()
	if caFile != "" {
		pem, err := os.ReadFile(caFile)
		if err != nil {
			return nil, err
		}
		transport.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !transport.TLSClientConfig.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("%s contains no certificate", caFile)
		}
	}
	return &Client{urls: urls, token: token, http: &http.Client{Transport: transport, Timeout: attemptTimeout}}, nil
}

// post repeats a request until its outcome is known, and decodes the response into result.
// A failed attempt may have been applied, so the request must be idempotent: by key, by a
// producer's position, or by a consumer's cursor.
func (c *Client) post(path string, params url.Values, body []byte, key string, result any) error {
	deadline, pause := time.Now().Add(retryTimeout), 50*time.Millisecond
	for {
		err := c.attempt(c.urls[c.current]+"/v1"+path+"?"+params.Encode(), body, key, result)
		var problem *Problem
		if err == nil || errors.As(err, &problem) && problem.Status < 500 && problem.Status != 429 {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("the outcome of %s is unknown: %w", path, err)
		}
		log.Printf("retrying after a failure at %s: %v", c.urls[c.current], err)
		c.current = (c.current + 1) % len(c.urls)
		time.Sleep(pause)
		if pause < time.Second {
			pause *= 2
		}
	}
}

func (c *Client) attempt(target string, body []byte, key string, result any) error {
	request, err := http.NewRequest(http.MethodPost, target, bytes.NewReader(body))
	if err != nil {
		return err
	}
	if c.token != "" {
		request.Header.Set("Authorization", "Bearer "+c.token)
	}
	if key != "" {
		request.Header.Set("Idempotency-Key", key)
	}
	response, err := c.http.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		problem := &Problem{Status: response.StatusCode}
		if json.Unmarshal(text, problem) != nil { // A proxy's error page.
			problem.Detail = string(text)
		}
		return problem
	}
	return json.Unmarshal(text, result)
}

func newKey() string {
	var key [16]byte
	if _, err := rand.Read(key[:]); err != nil {
		panic(err)
	}
	return hex.EncodeToString(key[:])
}

// Append appends one record exactly once, and returns its offset.
func (c *Client) Append(stream string, value []byte) (uint64, error) {
	var appended struct{ First uint64 }
	// All attempts share the key. If the value has an id, such as an order number, use that: it survives a restart.
	err := c.post("/records", url.Values{"stream": {stream}}, value, newKey(), &appended)
	return appended.First, err
}

// Load appends the lines that the producer has not appended yet, in order, and returns its total.
func (c *Client) Load(stream, producer string, lines *bufio.Scanner) (uint64, error) {
	var opened struct{ Fence, Appended uint64 }
	if err := c.post("/producers/open", url.Values{"name": {producer}}, nil, newKey(), &opened); err != nil {
		return 0, err
	}
	at := opened.Appended
	for skipped := uint64(0); skipped < at && lines.Scan(); skipped++ {
	}
	params := url.Values{"stream": {stream}, "producer": {producer}, "fence": {fmt.Sprint(opened.Fence)}}
	for {
		var batch bytes.Buffer
		var count uint64
		for ; count < batchRecords && lines.Scan(); count++ {
			if err := json.NewEncoder(&batch).Encode(map[string]string{"value": lines.Text()}); err != nil {
				return at, err
			}
		}
		if count == 0 {
			return at, lines.Err()
		}
		params.Set("at", fmt.Sprint(at))
		if err := c.post("/records/batch", params, batch.Bytes(), "", &struct{}{}); err != nil {
			return at, err
		}
		at += count
	}
}

// Consume passes each record to handle at least once, in order, until ctx ends.
// If one can take over 5 s, open the consumer with a longer `lease`.
func (c *Client) Consume(ctx context.Context, stream, name string, handle func(json.RawMessage) error) error {
	for ctx.Err() == nil {
		err := c.own(ctx, stream, name, handle)
		var problem *Problem
		switch {
		case !errors.As(err, &problem):
			return err
		case problem.DiscardState:
			return fmt.Errorf("deletions were missed; discard your state, and seek %s to start", name)
		case problem.Code == "trimmed":
			return fmt.Errorf("unread records were deleted; to accept that, seek %s to %d", name, problem.First)
		case problem.Code == "conflict" || problem.Code == "fenced":
			log.Printf("waiting, because another program owns %s", name)
		default:
			return err
		}
	}
	return nil
}

// own opens the consumer, polls it until ctx ends, and closes it.
func (c *Client) own(ctx context.Context, stream, name string, handle func(json.RawMessage) error) error {
	var opened struct {
		Fence  uint64
		Cursor string
	}
	params := url.Values{"name": {name}, "stream": {stream}, "offset": {"start"}, "wait": {"5s"}}
	if err := c.post("/consumers/open", params, nil, newKey(), &opened); err != nil {
		return err
	}
	params = url.Values{"name": {name}, "fence": {fmt.Sprint(opened.Fence)}, "cursor": {opened.Cursor}, "wait": {"2s"}}
	for ctx.Err() == nil {
		var page struct {
			Records []json.RawMessage
			Cursor  string
		}
		// A poll commits the cursor that it sends, so the cursor advances only after the page is handled.
		renewed := time.Now()
		if err := c.post("/consumers/poll", params, nil, "", &page); err != nil {
			return err
		}
		for _, record := range page.Records {
			if err := handle(record); err != nil {
				return err
			}
			if time.Since(renewed) > renewInterval {
				renewed = time.Now()
				if err := c.renew(name, opened.Fence, record); err != nil {
					return err
				}
			}
		}
		params.Set("cursor", page.Cursor)
	}
	params.Del("wait")
	return c.post("/consumers/close", params, nil, "", &struct{}{})
}

// renew commits the position after record, and renews the lease.
func (c *Client) renew(name string, fence uint64, record json.RawMessage) error {
	var handled struct{ Cursor string }
	if err := json.Unmarshal(record, &handled); err != nil {
		return err
	}
	params := url.Values{"name": {name}, "fence": {fmt.Sprint(fence)}, "cursor": {handled.Cursor}}
	return c.post("/consumers/renew", params, nil, "", &struct{}{})
}

func run(args []string) error {
	urls := os.Getenv("API_URL")
	if urls == "" {
		urls = "http://localhost:7381"
	}
	client, err := NewClient(strings.Split(urls, ","), os.Getenv("API_TOKEN"), os.Getenv("API_CA_FILE"))
	if err != nil {
		return err
	}
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<20) // The default limit of a value.
	switch {
	case len(args) == 2 && args[0] == "append":
		for lines.Scan() {
			offset, err := client.Append(args[1], lines.Bytes())
			if err != nil {
				return err
			}
			fmt.Println(offset)
		}
		return lines.Err()
	case len(args) == 3 && args[0] == "load":
		total, err := client.Load(args[1], args[2], lines)
		if err == nil {
			fmt.Println(total)
		}
		return err
	case len(args) == 3 && args[0] == "consume":
		ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
		defer stop()
		return client.Consume(ctx, args[1], args[2], func(record json.RawMessage) error {
			_, err := fmt.Printf("%s\n", record)
			return err
		})
	}
	return errors.New("usage: client append STREAM | load STREAM PRODUCER | consume STREAM CONSUMER")
}

func main() {
	log.SetFlags(0)
	if err := run(os.Args[1:]); err != nil {
		log.Fatal("error: ", err)
	}
}
