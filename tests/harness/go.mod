module github.com/orlop/orlop/tests/harness

go 1.27.0
