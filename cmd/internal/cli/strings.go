package cli

import (
	"reflect"

	"github.com/alecthomas/kong"
)

// VerbatimStrings returns a parser option that leaves string flags and arguments unchanged. By
// default kong converts them through JSON, which replaces invalid UTF-8 with U+FFFD, so that a path
// or key would refer to something else.
func VerbatimStrings() kong.Option {
	return kong.KindMapper(reflect.String, kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
		next := ctx.Scan.Peek()
		text, ok := next.Value.(string)
		if !ok || !next.IsValue() { // let the parser report the error
			return ctx.Scan.PopValueInto("string", target.Addr().Interface())
		}
		ctx.Scan.Pop()
		target.SetString(text)
		return nil
	}))
}
