package main

import (
	"math"
	"slices"
	"strconv"
	"time"
)

// median returns the median of at least one value.
func median(values []float64) float64 {
	s := slices.Sorted(slices.Values(values))
	n := len(s)
	if n%2 == 1 {
		return s[n/2]
	}
	return (s[n/2-1] + s[n/2]) / 2
}

// quantile returns the smallest value that is not exceeded by the fraction q of the values.
func quantile(values []float64, q float64) float64 {
	s := slices.Sorted(slices.Values(values))
	return s[max(0, int(math.Ceil(q*float64(len(s))))-1)]
}

// ratios divides each element of a by that of b, which was measured in the same round.
func ratios(a, b []float64) []float64 {
	r := make([]float64, len(a))
	for i := range a {
		r[i] = a[i] / b[i]
	}
	return r
}

// rounded keeps four significant digits. The others are noise.
func rounded(v float64) float64 {
	if v == 0 || math.IsInf(v, 0) || math.IsNaN(v) {
		return v
	}
	scale := math.Pow(10, 3-math.Floor(math.Log10(math.Abs(v))))
	if scale < 1 {
		return math.Round(v)
	}
	return math.Round(v*scale) / scale
}

func allRounded(values []float64) []float64 {
	r := make([]float64, len(values))
	for i, v := range values {
		r[i] = rounded(v)
	}
	return r
}

func short(v float64) string { return strconv.FormatFloat(rounded(v), 'f', -1, 64) }

// rate returns n per second.
func rate(n int, d time.Duration) float64 { return float64(n) / d.Seconds() }
