module galoo.example/galoo

go 1.27

require github.com/coder/websocket v1.8.17
