.PHONY: run help test integration quick lint gate build dist docs soak simulation flakes

run: ## start a daemon
	go run ./cmd/muster server

test: ## run the short tests
	go test ./...

integration: ## run the short tests, and the slow ones of whole daemons
	go test -tags=integration ./...

quick: ## run the checks before a commit
	@.ci/run quick

lint: ## run the linters and the API check
	@.ci/run lint

gate: ## run all checks of a change
	@.ci/run

help: ## list the targets
	@awk -F ': ## ' '/^[a-z]+: ## / { printf "%-12s%s\n", $$1, $$2 }' Makefile

build: ## build bin/muster
	go build -trimpath -o bin/muster ./cmd/muster

# A release in dist/: archives, Debian packages, the image and checksums. VERSION=1.2.3 names it, and
# PLATFORMS="linux/amd64 darwin/arm64" builds only some.
dist: ## build a release in dist/
	@deploy/release/dist

# Rewrites the generated parts of docs/. Packages take turns, because several write to one page.
docs: ## rewrite the generated parts of docs/
	REWRITE_DOCS=1 go test -tags=integration -p 1 -count 1 -run '^TestGenerated' \
		$(sort $(dir $(shell grep -rl --include='*_test.go' '^func TestGenerated' .)))

# HOURS=4 searches four times as long, and SEED=N replays a run. SUITES is another name of SHARDS.
soak: ## run the long tests, or SHARDS="core race"
	@.ci/soak $(SHARDS) $(SUITES)

# .ci/flakes explains RUNS, LOGS and CONDITIONS.
flakes: ## repeat the short tests under harsh conditions, RUNS=20 times
	@.ci/flakes

# The long simulation of consumer groups, which is also part of soak.
simulation: ## run a long simulation of registry groups
	go test ./rebalance/simulation -run TestSchedules -schedules 5000 -race -timeout 60m
	go test ./rebalance/simulation -run TestSchedules -schedules 50000 -timeout 60m
