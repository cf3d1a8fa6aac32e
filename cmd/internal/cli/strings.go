package cli

import (
	"reflect"

	"github.com/alecthomas/kong"
)

// VerbatimStrings returns the parser option for string flags and arguments. By default the parser
// converts them through JSON, which replaces bytes that are not UTF-8 by U+FFFD. A path or key
// would then name something else.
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
