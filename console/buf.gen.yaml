version: v2
inputs:
  - directory: proto
    paths: [proto/access.proto, proto/admin.proto, proto/backup.proto, proto/data.proto, proto/pipes.proto]
plugins:
  - local: protoc-gen-es
    out: src/generated
    opt: target=ts
    include_imports: true
