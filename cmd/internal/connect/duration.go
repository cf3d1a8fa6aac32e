package connect

import (
	"fmt"
	"reflect"
	"strconv"
	"time"

	"github.com/alecthomas/kong"
)

// durationMapper returns a parser option for durations such as 250ms. A bare number means seconds,
// as for --ttl.
func durationMapper() kong.Option {
	return kong.TypeMapper(reflect.TypeFor[time.Duration](), kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
		var text string
		if err := ctx.Scan.PopValueInto("time", &text); err != nil {
			return err
		}
		unit := ""
		if _, err := strconv.ParseFloat(text, 64); err == nil {
			unit = "s"
		}
		d, err := time.ParseDuration(text + unit)
		if err != nil {
			return fmt.Errorf("%q is not a duration; pass one such as 250ms, or a number of seconds", text)
		}
		target.SetInt(int64(d))
		return nil
	}))
}
