// Command pack writes a module version into a directory in the layout of a file GOPROXY. The output is reproducible.
package main

import (
	"archive/zip"
	"bytes"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
)

const module = "galoo.example/galoo"

func main() {
	if len(os.Args) < 4 {
		log.Fatal("usage: pack DIR VERSION FILE...")
	}
	if err := pack(filepath.Join(os.Args[1], module, "@v"), os.Args[2], os.Args[3:]); err != nil {
		log.Fatal(err)
	}
}

func pack(dir, version string, files []string) error {
	var archive bytes.Buffer
	var goMod []byte
	writer := zip.NewWriter(&archive)
	for _, file := range files {
		data, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		if file == "go.mod" {
			goMod = data
		}
		entry, err := writer.Create(module + "@" + version + "/" + filepath.Base(file))
		if err != nil {
			return err
		}
		if _, err := entry.Write(data); err != nil {
			return err
		}
	}
	if err := errors.Join(writer.Close(), os.MkdirAll(dir, 0o755)); err != nil {
		return err
	}
	write := func(name string, data []byte) error { return os.WriteFile(filepath.Join(dir, name), data, 0o644) }
	return errors.Join(
		write(version+".zip", archive.Bytes()),
		write(version+".mod", goMod),
		write(version+".info", fmt.Appendf(nil, "{\"Version\":%q}\n", version)),
		write("list", []byte(version+"\n")),
	)
}
