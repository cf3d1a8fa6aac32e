package cli

import (
	"reflect"
	"regexp"

	"github.com/alecthomas/kong"
)

// leadingZeros matches the leading zeros of a decimal number. It does not match 0, 0x10 or 0o10.
var leadingZeros = regexp.MustCompile(`^([+-]?)[0_]+([0-9])`)

// Decimal strips an integer's leading zeros. Go and YAML 1.1 would read 0100 as octal, which is 64.
func Decimal(text string) string { return leadingZeros.ReplaceAllString(text, "$1$2") }

// DecimalIntegers returns a parser option that reads integers as decimal, unless they start with
// 0x, 0o or 0b.
func DecimalIntegers() kong.Option {
	return kong.OptionFunc(func(k *kong.Kong) error {
		defaults := kong.NewRegistry().RegisterDefaults()
		for _, t := range []reflect.Type{reflect.TypeFor[int](), reflect.TypeFor[int64](), reflect.TypeFor[uint64]()} {
			number := defaults.ForType(t)
			decimal := kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
				if next := ctx.Scan.Peek(); next.IsValue() {
					if text, ok := next.Value.(string); ok {
						ctx.Scan.Pop()
						ctx.Scan.PushTyped(Decimal(text), next.Type)
					}
				}
				return number.Decode(ctx, target)
			})
			if err := kong.KindMapper(t.Kind(), decimal).Apply(k); err != nil {
				return err
			}
		}
		return nil
	})
}
