// Command generate writes the stubs of Galoo's data API to galoopb/. It takes the place of protoc: it compiles the
// .proto files and runs the standard Go plugins on them. Run it in the module's directory.
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/bufbuild/protocompile"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/pluginpb"
)

const module = "galoo.example/loadgen"

func main() {
	if err := generate(); err != nil {
		log.Fatal(err)
	}
}

func generate() error {
	compiler := protocompile.Compiler{Resolver: &protocompile.SourceResolver{ImportPaths: []string{"../../../proto/proto"}}}
	compiled, err := compiler.Compile(context.Background(), "data.proto")
	if err != nil {
		return err
	}
	request := &pluginpb.CodeGeneratorRequest{}
	options := []string{"module=" + module}
	for _, file := range appendWithImports(nil, compiled[0]) {
		request.FileToGenerate = append(request.FileToGenerate, file.Path())
		request.ProtoFile = append(request.ProtoFile, protodesc.ToFileDescriptorProto(file))
		name := strings.TrimSuffix(file.Path(), ".proto")
		options = append(options, fmt.Sprintf("M%s=%s/galoopb/%spb", file.Path(), module, name))
	}
	request.Parameter = new(strings.Join(options, ","))
	return errors.Join(runPlugin("protoc-gen-go", request), runPlugin("protoc-gen-go-grpc", request))
}

// appendWithImports appends a file after its imports, as the plugins require, and skips files that are listed already.
func appendWithImports(
	files []protoreflect.FileDescriptor, file protoreflect.FileDescriptor,
) []protoreflect.FileDescriptor {
	if slices.ContainsFunc(files, func(listed protoreflect.FileDescriptor) bool { return listed.Path() == file.Path() }) {
		return files
	}
	for i := range file.Imports().Len() {
		files = appendWithImports(files, file.Imports().Get(i).FileDescriptor)
	}
	return append(files, file)
}

func runPlugin(name string, request *pluginpb.CodeGeneratorRequest) error {
	input, err := proto.Marshal(request)
	if err != nil {
		return err
	}
	plugin := exec.Command("go", "tool", name)
	plugin.Stdin, plugin.Stderr = bytes.NewReader(input), os.Stderr
	output, err := plugin.Output()
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	var response pluginpb.CodeGeneratorResponse
	if err := proto.Unmarshal(output, &response); err != nil {
		return err
	}
	if response.Error != nil {
		return fmt.Errorf("%s: %s", name, response.GetError())
	}
	for _, file := range response.File {
		if err := os.MkdirAll(filepath.Dir(file.GetName()), 0o755); err != nil {
			return err
		}
		if err := os.WriteFile(file.GetName(), []byte(file.GetContent()), 0o644); err != nil {
			return err
		}
	}
	return nil
}
