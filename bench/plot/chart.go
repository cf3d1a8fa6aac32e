package main

import (
	"bytes"
	"fmt"
	"image/color"
	"regexp"
	"slices"
	"strconv"

	"gonum.org/v1/plot"
	"gonum.org/v1/plot/font"
	"gonum.org/v1/plot/plotter"
	"gonum.org/v1/plot/vg"
	"gonum.org/v1/plot/vg/draw"
)

// chart is a plot with a line for each store.
type chart struct {
	file        string
	title, x, y string
	figures     *regexp.Regexp // matches the names of the results; its group is their x
}

var latency = chart{
	file: "latency.svg", title: "Latency to 900 watchers (lower is better)",
	x: "changes per second", y: "median latency (ms)",
	figures: regexp.MustCompile(`^fleet-latency-(\d+)-p50$`),
}

const watchcast = "Watchcast"

// stores gives each store its style. Shapes tell the lines apart without color.
var stores = []struct {
	name  string
	color color.RGBA
	shape draw.GlyphDrawer
}{
	{"etcd", color.RGBA{213, 94, 0, 255}, draw.PyramidGlyph{}},
	{"JetStream KV (synced)", color.RGBA{0, 158, 115, 255}, draw.BoxGlyph{}},
	{"Watchcast (HTTP watch)", color.RGBA{204, 121, 167, 255}, draw.SquareGlyph{}},
	{watchcast, color.RGBA{0, 90, 170, 255}, draw.CircleGlyph{}},
	{"Watchcast (plain clients)", color.RGBA{86, 180, 233, 255}, draw.RingGlyph{}},
	{"bare NATS", color.RGBA{110, 110, 110, 255}, draw.CrossGlyph{}},
}

func init() { plot.DefaultFont = font.Font{Typeface: "Liberation", Variant: "Sans"} }

// series is the medians of a store, with the range of its rounds.
type series struct {
	plotter.XYs
	plotter.YErrors
}

func (c chart) series(results []result, store string) (s series) {
	for _, r := range results {
		match, samples := c.figures.FindStringSubmatch(r.Name), r.Rounds[store]
		if store == watchcast {
			samples = r.Samples
		}
		if match == nil || len(samples) == 0 {
			continue
		}
		x, _ := strconv.ParseFloat(match[1], 64) // only digits match
		sorted, n := slices.Sorted(slices.Values(samples)), len(samples)
		median := (sorted[(n-1)/2] + sorted[n/2]) / 2
		s.XYs = append(s.XYs, plotter.XY{X: x, Y: median})
		s.YErrors = append(s.YErrors, struct{ Low, High float64 }{median - sorted[0], sorted[n-1] - median})
	}
	return s
}

// draw returns the chart as SVG.
func (c chart) draw(results []result) ([]byte, error) {
	ours := c.series(results, watchcast)
	if len(ours.XYs) == 0 {
		return nil, fmt.Errorf("the input has no results for %s; run bench --json fleet-latency", c.file)
	}
	p := plot.New()
	p.Title.Text, p.X.Label.Text, p.Y.Label.Text = c.title, c.x, c.y
	p.Title.Padding, p.Legend.Top, p.Legend.Left, p.Legend.XOffs = 10, true, true, 10
	p.Legend.Padding, p.Legend.TextStyle.Font.Size = 3, 10
	grid := plotter.NewGrid()
	grid.Vertical.Color, grid.Horizontal.Color = nil, color.Gray{225}
	p.Add(grid)
	for _, store := range stores {
		s := c.series(results, store.name)
		if len(s.XYs) == 0 {
			continue
		}
		line, points, err := plotter.NewLinePoints(s)
		if err != nil {
			return nil, err
		}
		spread, err := plotter.NewYErrorBars(s)
		if err != nil {
			return nil, err
		}
		line.Color, points.Color, spread.Color = store.color, store.color, store.color
		line.Width, points.Shape, points.Radius = 1.5, store.shape, 3
		p.Add(spread, line, points)
		p.Legend.Add(store.name, line, points)
	}
	var xs, ys plot.ConstantTicks
	for _, point := range ours.XYs {
		xs = append(xs, tick(point.X))
	}
	p.X.Tick.Marker, p.X.Min, p.X.Max = xs, 0, p.X.Max*1.04
	p.Y.Min, p.Y.Max = p.Y.Min/1.5, p.Y.Max*3
	for y := 1.0; y < p.Y.Max; y *= 10 {
		ys = append(ys, tick(y), tick(3*y))
	}
	p.Y.Scale, p.Y.Tick.Marker = plot.LogScale{}, ys
	image, err := p.WriterTo(vg.Points(480), vg.Points(280), "svg")
	if err != nil {
		return nil, err
	}
	var svg bytes.Buffer
	_, err = image.WriteTo(&svg)
	return svg.Bytes(), err
}

func tick(v float64) plot.Tick {
	return plot.Tick{Value: v, Label: strconv.FormatFloat(v, 'f', -1, 64)}
}
