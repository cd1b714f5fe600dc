//go:build ignore

// Prints the exported items of the Go package in a directory, as the items of signatures.py.
//
// Usage: go run tools/release/go_surface.go DIRECTORY
//
// Any change to a Go signature can break a caller, so signatures must stay equal. They omit parameter names.
package main

import (
	"fmt"
	"go/importer"
	"go/token"
	"go/types"
	"log"
	"os"
	"strings"
)

var sdk *types.Package

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: go run go_surface.go DIRECTORY")
	}
	var err error
	sdk, err = importer.ForCompiler(token.NewFileSet(), "source", nil).(types.ImporterFrom).ImportFrom(".", os.Args[1], 0)
	if err != nil {
		log.Fatal(err)
	}
	for _, name := range sdk.Scope().Names() {
		if !token.IsExported(name) {
			continue
		}
		switch object := sdk.Scope().Lookup(name).(type) {
		case *types.Const:
			fmt.Printf("%s: const %s = %s\n", name, text(object.Type()), object.Val().ExactString())
		case *types.Var:
			fmt.Printf("%s: var %s\n", name, text(object.Type()))
		case *types.Func:
			fmt.Printf("%s: func %s\n", name, strings.TrimPrefix(text(object.Type()), "func"))
		case *types.TypeName:
			if object.IsAlias() {
				fmt.Printf("%s: alias %s\n", name, text(types.Unalias(object.Type())))
			} else {
				printType(name, object.Type())
			}
		}
	}
}

func printType(name string, named types.Type) {
	switch underlying := named.Underlying().(type) {
	case *types.Struct:
		fmt.Printf("%s: type struct\n", name)
		for i := range underlying.NumFields() {
			if field := underlying.Field(i); field.Exported() {
				fmt.Printf("%s.%s: field %s\n", name, field.Name(), text(field.Type()))
			}
		}
	case *types.Signature:
		// The SDK's function types are options, which only the SDK creates and calls.
		fmt.Printf("%s: type func\n", name)
	default:
		// This includes all methods of an interface, because a new one breaks its implementations.
		fmt.Printf("%s: type %s\n", name, text(underlying))
	}

	// A value method is in both method sets, so a change to a pointer receiver removes an item.
	for _, receiver := range []types.Type{named, types.NewPointer(named)} {
		methods := types.NewMethodSet(receiver)
		for i := range methods.Len() {
			if method := methods.At(i).Obj(); method.Exported() {
				signature := strings.TrimPrefix(text(method.Type()), "func")
				fmt.Printf("(%s).%s: func %s\n", text(receiver), method.Name(), signature)
			}
		}
	}
}

// text returns a type as a program writes it, without the SDK's package name.
func text(t types.Type) string {
	signature, isFunction := t.(*types.Signature)
	if !isFunction {
		return types.TypeString(t, types.RelativeTo(sdk))
	}
	list := func(tuple *types.Tuple) []string {
		var texts []string
		for i := range tuple.Len() {
			texts = append(texts, text(tuple.At(i).Type()))
		}
		return texts
	}
	result := "func"
	for i := range signature.TypeParams().Len() {
		parameter := signature.TypeParams().At(i)
		result += fmt.Sprintf("[%s %s]", parameter, text(parameter.Constraint()))
	}
	parameters := list(signature.Params())
	if last := len(parameters) - 1; signature.Variadic() {
		parameters[last] = "..." + strings.TrimPrefix(parameters[last], "[]")
	}
	result += "(" + strings.Join(parameters, ", ") + ")"
	if results := list(signature.Results()); len(results) > 0 {
		result += " (" + strings.Join(results, ", ") + ")"
	}
	return result
}
