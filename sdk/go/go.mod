module galoo.example/galoo

go 1.27
