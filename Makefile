.PHONY: run test build dist docs soak simulation

run:
	go run ./cmd/muster server

test:
	go test ./...

build:
	go build -trimpath -o bin/muster ./cmd/muster

# A release in dist/: archives, Debian packages and checksums. VERSION=1.2.3 names it, and
# PLATFORMS="linux/amd64 darwin/arm64" builds only some.
dist:
	@deploy/release/dist

# Rewrites the generated parts of docs/. Packages take turns, because several write to one page.
docs:
	REWRITE_DOCS=1 go test -p 1 -count 1 -run '^TestGenerated' \
		$(sort $(dir $(shell grep -rl --include='*_test.go' '^func TestGenerated' .)))

# The long tests, within an hour. HOURS=4 searches longer, SUITES="test race" chooses suites,
# and SEED=N replays a run.
soak:
	@.ci/soak $(SUITES)

# The long simulation of consumer groups, which is also part of soak.
simulation:
	go test ./rebalance/simulation -run TestSchedules -schedules 5000 -race -timeout 60m
	go test ./rebalance/simulation -run TestSchedules -schedules 50000 -timeout 60m
