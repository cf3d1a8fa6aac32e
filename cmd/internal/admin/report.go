package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"text/tabwriter"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/watchcast/watchcast/internal/base/jsonline"
)

const (
	reportTimeout  = time.Minute
	maxReportBytes = 256 << 20 // about a million clients
)

// reportFlags are the flags of clients, top and compare, which fetch one report and print it.
type reportFlags struct {
	httpFlags `embed:""`
	JSON      bool `name:"json" env:"-" help:"Print the result as JSON."`
}

// fetch is [reportFlags.getJSON] for a command without --timeout.
func (f reportFlags) fetch(ctx context.Context, path string, report any, valid func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	err := f.getJSON(ctx, path, report, valid)
	switch {
	case err != nil && errors.Is(ctx.Err(), context.Canceled):
		return errors.New("interrupted")
	case err != nil && ctx.Err() != nil:
		return fmt.Errorf("the node at %s did not respond within %v; use another node", f.HTTP, reportTimeout)
	}
	return err
}

// getJSON decodes a response into report. valid then rejects another server's JSON, which would
// look like an empty report.
func (f reportFlags) getJSON(ctx context.Context, path string, report any, valid func() bool) error {
	resp, err := f.get(ctx, path)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	switch {
	case resp.StatusCode == http.StatusNotFound:
		return fmt.Errorf("the server at %s does not serve a node's full API; pass a node's own address as --http", f.HTTP)
	case resp.StatusCode != http.StatusOK:
		return responseError(f.HTTP, resp)
	case json.NewDecoder(io.LimitReader(resp.Body, maxReportBytes)).Decode(report) != nil || !valid():
		return fmt.Errorf("%s sent an incomplete or unexpected response; is this a Watchcast node's --http?", f.HTTP)
	}
	return nil
}

// print prints a report as JSON, or aligns the tab-separated rows that printRows writes.
func (f reportFlags) print(stdout io.Writer, report any, printRows func(table io.Writer)) error {
	if f.JSON {
		return jsonline.NewEncoder(stdout).Encode(report)
	}
	table := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	printRows(table)
	return table.Flush()
}

func byteSize(bytes float64) string { return humanize.IBytes(uint64(bytes)) }
