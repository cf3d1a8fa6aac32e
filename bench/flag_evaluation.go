package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/open-feature/go-sdk/openfeature"
	"github.com/open-feature/go-sdk/openfeature/isolated"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/integrations/flagprovider"
	"github.com/watchcast/watchcast/nats"
)

// flagEvaluation measures the evaluation of a boolean flag by the OpenFeature provider. The source
// is a bus, because an evaluation reads only the mirror.
var flagEvaluation = &measure{
	name:    "flags",
	figures: []figure{{"flags-10", "ns", atMost(1000)}, {"flags-100k", "ns", atMost(1000)}},
	full:    size{samples: 11, watchers: 100_000, count: 200_000}, // watchers is the number of flags
	tiny:    size{samples: 3, watchers: 1000, count: 200},
	run: func(ctx context.Context, _ env, s size) (found []finding, _ error) {
		for _, flags := range []int{10, s.watchers} {
			f, err := evaluateFlags(ctx, flags, s)
			if err != nil {
				return nil, err
			}
			found = append(found, f)
		}
		return found, nil
	},
}

// flagsInUse is the number of flags that the application evaluates, however many there are.
const flagsInUse = 100

func evaluateFlags(ctx context.Context, flags int, s size) (finding, error) {
	bus, err := fanout.NewBus(fanout.BusOptions{})
	if err != nil {
		return finding{}, err
	}
	defer bus.Close()
	names := make([]string, flags)
	for i, n := range rand.New(rand.NewPCG(1, 2)).Perm(flags) {
		names[i] = fmt.Sprintf("feature-%06d", n)
		if _, err := bus.Put("flags."+names[i], []byte("true")); err != nil {
			return finding{}, err
		}
	}
	api, provider := isolated.NewAPI(), flagprovider.New(bus, "flags", nats.MirrorOptions{})
	defer api.Shutdown(context.WithoutCancel(ctx))
	if err := api.SetProviderAndWait(ctx, provider); err != nil {
		return finding{}, err
	}
	sdk := api.NewClient()
	direct := func(flag string) bool { return provider.BooleanEvaluation(ctx, flag, false, nil).Value }
	throughSDK := func(flag string) bool { return sdk.Boolean(ctx, flag, false, openfeature.EvaluationContext{}) }
	arm := func(evaluate func(string) bool, names []string) func() (float64, error) {
		return func() (float64, error) {
			begun := time.Now()
			for i := range s.count {
				if flag := names[i%len(names)]; !evaluate(flag) {
					return 0, fmt.Errorf("the flag %s is false; want true", flag)
				}
			}
			return float64(time.Since(begun)) / float64(s.count), nil
		}
	}
	inUse := names[:min(flags, flagsInUse)]
	ns, err := interleave(ctx, s.samples, arm(direct, inUse), arm(direct, names), arm(throughSDK, inUse))
	if err != nil {
		return finding{}, err
	}
	return finding{samples: ns[0], compare: map[string]float64{"all flags in random order": median(ns[1]), "through the SDK": median(ns[2])}}, nil
}
