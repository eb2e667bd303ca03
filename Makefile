# twistedkv: `make` alone lists the targets.
#
# All paths are relative, so that the path of the checkout may contain spaces. Stamp files in .venv record what is
# installed, so nothing is installed again until one of the INSTALLED files changes.

# The interpreter that creates the environments. To choose one, set PYTHON, as in `make serve PYTHON=python3.15`.
export PYTHON
BASE_PY := sh tools/python.sh
PY := .venv/bin/python
PIP := $(PY) -m pip --disable-pip-version-check --quiet
LOCKED := --constraint=constraints/dev.txt --build-constraint=constraints/dev.txt
TRIAL := $(PY) -m twisted.trial

# Tests with real processes mostly wait for them, so more of them run at a time than there are cores.
TIER := $(TRIAL) -j 4
# These measure how soon something happens, or how much CPU time it takes, so few of them run at a time.
TIMED_TESTS := $(patsubst %,tests/long/%.py,monitoring/test_alerts backups/test_bucket compat/test_etcdctl_check \
	cluster/test_idle databases/test_lost_network discovery/test_outages discovery/test_services_outage databases/test_standby)
# These need all CPU time, so they run one at a time.
LOAD_TESTS := $(patsubst %,tests/long/%.py,cluster/test_busy_leader cluster/test_exhaustive tools/test_headline)
UNTIMED_TESTS = $(filter-out $(TIMED_TESTS) $(LOAD_TESTS),$(shell find tests/long -name 'test_*.py' | sort))

# For `make lock`. With UPGRADE=--upgrade-package=NAME, or an empty UPGRADE, the other packages keep their versions.
UPGRADE := --upgrade
COMPILE = build/lock/bin/uv pip compile --quiet --universal --python-version=$(shell cat .python-version) --no-python-downloads \
	--custom-compile-command='make lock' $(UPGRADE)

# The process tests of the CI gate: a few for each real component, the slow ones first. None may assert on a duration.
COMPONENT_TESTS := \
	$(addprefix tests.system.,cluster.test_bucket cluster.test_cluster api.test_openapi api.test_http_curl \
		api.test_http_nginx api.test_routes api.test_tenants cli.test_consul cli.test_consul_keys cli.test_consul_locks \
		cli.test_consul_nodes cli.test_consul_registration cli.test_haproxy cli.test_key_space cli.test_serve \
		client.test_servers.PreloadedGeventGunicornTests client.test_interruptions.InterruptionTests.test_exception_at_every_step \
		client.test_threads.ThreadTests monitoring.test_alerts process.test_lifecycle process.test_released process.test_chart.RenderingTests) \
	$(addprefix tests.compat.,cluster.test_membership api.test_differential api.test_watch api.test_client_libraries \
		tools.test_etcdctl v2.test_mixed) \
	$(addprefix tests.postgresql.,test_standby test_backend test_dialect test_pooler test_released) \
	$(addprefix tests.mysql.,test_contract test_member) \
	tests.console.test_tree tests.install.test_make.InterpreterTests

# The tests of the APIs and of a cluster's life, for `make test-production`.
PRODUCTION_TESTS := \
	$(addprefix tests.system.,cluster api v2 console \
		$(addprefix client.test_,blockingclient catalog expiring outages) \
		$(addprefix cli.test_,consul_keys consul_locks consul_registration curl doctor endpoints key_space locks members mirror serve \
			snapshot streams)) \
	$(addprefix tests.compat.,api \
		$(addprefix cluster.test_,auto_tls bootstrap http_api membership migration quotas registry replica snapshot txn_mixed) \
		$(addprefix tools.test_,autobackup backup etcdctl maintenance plans services))

# For `make dist`.
BUILD := build/dist/bin/python -m build --quiet --outdir=dist --dependency-constraints-txt=constraints/dev.txt

HEADLINE := $(PY) -m bench.headline
BENCHMARKS := $(shell sed -n 's/^bench-\([a-z-]*\):.*/\1/p' Makefile)
# These benchmarks also run as `make NAME`.
UNPREFIXED := hostile instructions million takeover ten-million

# What `make compiled` runs.
TARGETS := test test-slow

# What an installation copies; the package itself is used where it is.
INSTALLED := pyproject.toml constraints/dev.txt tap/twisted/plugins/twistedkv_tap.py

# Always write compiled modules, whatever the environment says: every test that starts a member takes a third less time.
unexport PYTHONDONTWRITEBYTECODE

.DEFAULT_GOAL := help
.PHONY: $(shell sed -n 's/^\([a-z-]*\):.*/\1/p' Makefile) $(UNPREFIXED)

## Everyday targets

serve: .venv/.client ## Start one member on https://127.0.0.1:2379, with data and certificates in ./data.
	@$(PY) -c 'from twisted.scripts.twistd import run; run()' --nodaemon twistedkv --data-dir=data

cluster: .venv/.client ## Start a local cluster of three members, with data and certificates in ./data-cluster.
	@$(PY) -m twistedkv.cli cluster

test: .venv/.dev ## Run the tests in memory that are not marked as slow, a short simulation and a smoke test. Needs only Python.
	$(TRIAL) -j 3 tests.smoke tests.quick

check: .venv/.dev ## Check style, types and generated files.
	$(PY) -m ruff format --check .
	$(PY) -m ruff check .
	$(PY) -m mypy
	$(PY) -m mypy --platform=darwin --cache-dir=.mypy_cache/darwin
	$(PY) -m tools.compiling check
	$(PY) -m tools.protobuf --check
	$(PY) -m tools.configuration | diff -u docs/configuration.md -
	$(PY) -m tools.reference --check
	$(PY) -m tools.manpage | diff -u man/twistedkv.1 -
	$(PY) -m tools.openapi | diff -u twistedkv/api/rest/openapi.json -

docs: .venv/.docs ## Build the manual as a site with search, in build/site. Fails if a link is broken.
	$(PY) -m tools.site
	.venv/docs/bin/zensical build --clean --strict
	@echo "To read it at http://127.0.0.1:8000, run: $(PY) -m http.server --bind 127.0.0.1 --directory build/site"

help: ## List the targets.
	@awk -F ':.*## ' '/^## / { printf "%s%s:\n", groups++ ? "\n" : "", substr($$0, 4) } \
		/^[a-z%-]*:.*## / { sub(/%/, "NAME"); printf "  make %-18s %s\n", $$1, $$2 }' Makefile

## More tests and checks

test-slow: .venv/.dev ## Run the tests in memory that are marked as slow, most of the simulation, and the exhaustive search of Raft. Needs only Python.
	$(TRIAL) -j 3 tests.slow
	@grep -h '^Raft, ' _trial_temp*/*/out.log | sort -u

check-console: tools/console/node_modules ## Check style and types of the console's JavaScript. Needs Node.js and npm.
	npm --prefix tools/console --silent run check

test-components: .venv/.dev install-programs ## Run the gate's tests with etcd, PostgreSQL, MariaDB, Chromium, S3, Consul, the proxies and Helm.
	$(TIER) $(COMPONENT_TESTS)

test-all: ## Run all checks and tests except test-long, test-install, test-kubernetes and test-applications, in one to two hours.
	@$(BASE_PY) -m tools.ci --keep-going install-tools install-programs check check-console test test-slow coverage \
		test-lowest test-system test-postgresql test-mysql test-console test-compat test-production compiled instructions \
		bench-worst-cases

test-system: .venv/.dev helm seaweedfs consul openapi-tools ## Test real processes and the manual's examples. Needs etcdctl, curl, faketime, Prometheus, nginx, HAProxy, dig, Unbound, acl, locales and Node.js.
	$(TIER) tests.system

test-postgresql: .venv/.dev helm ## Test with PostgreSQL and PgBouncer.
	$(TIER) tests.postgresql

test-mysql: .venv/.dev ## Test with MariaDB, or with the mysqld that TWISTEDKV_MYSQLD names.
	$(TRIAL) -j 2 tests.mysql

test-console: .venv/.dev docs etcd ## Test the console and the site of the manual in Chromium. Needs Go and nginx.
	$(TIER) tests.console

test-compat: .venv/.dev etcd ## Compare with three releases of etcd, and run clusters of both. Needs Go.
	$(TRIAL) -j 6 tests.compat

test-production: .venv/.dev install-programs ## Test the APIs and clusters again, with authentication, encryption, the audit log, quotas and backups on.
	TWISTEDKV_PRODUCTION=1 $(TRIAL) -j 6 $(PRODUCTION_TESTS)

test-long: .venv/.dev etcd seaweedfs ## Run the long tests: chaos, crashes, soaks, upgrades and more comparisons with etcd.
	$(PY) -m tests.support.released.program
	$(TRIAL) -j 3 $(TIMED_TESTS); timed=$$?; $(TIER) $(UNTIMED_TESTS) && $(TRIAL) $(LOAD_TESTS) && exit $$timed

test-kubernetes: .venv/.dev etcd helm ## Run Kubernetes' tests of its storage, and its API server and controller manager on members that are killed. Needs Go.
	$(PY) -m tests.kubernetes.programs
	$(TRIAL) tests.kubernetes

test-applications: .venv/.dev consul ## Run Spring Boot, Go, OpenTofu, Patroni and others against Consul's API. Needs Maven, Java 25, Go and PostgreSQL.
	$(PY) -m tests.applications.programs
	$(TRIAL) -j 2 tests.applications

test-install: .venv/.dev dist ## Install the package into new virtual environments and start it there.
	$(TRIAL) -j 3 tests.install
	@grep -h ' used Python ' _trial_temp*/*/out.log || true

test-lowest: .venv/.lowest ## Run the tests in memory on the lowest declared versions of the dependencies.
	.venv/lowest/bin/python -m twisted.trial -j 2 tests.system.client.test_openssl tests.unit

# The copy shares .venv. --old-file keeps make from installing the copy there in place of the checkout.
compiled: .venv/.dev ## Run `make test test-slow`, or the targets in TARGETS, in a compiled copy of the checkout. Needs gcc.
	$(PY) -m tools.compiling copy
	cd build/compiled && PYTHONPATH="$$PWD" $(MAKE) --old-file=.venv/.dev --old-file=.venv/.lowest $(TARGETS)

coverage: .venv/.dev ## Demand full branch coverage of Raft, the state machine and the WAL's format.
	$(PY) -m coverage run -m twisted.trial tests.unit.raft tests.unit.state tests.unit.storage.wal \
		tests.unit.storage.encryption.test_formats
	$(PY) -m coverage report

fuzz: .venv/.dev ## Run the property tests with new examples, and feed damaged input to each parser for 10 minutes.
	TWISTEDKV_NEW_EXAMPLES=1 $(TRIAL) -j 2 $$(grep -rl --include='test_*.py' '^from hypothesis' tests)
	-$(PIP) install --only-binary :all: atheris  # not for every version of Python
	$(PY) -m tools.fuzz

## Programs that the tests need

install-tools: .venv/.dev tools/console/node_modules ## Install what the checks and `make test` need.

install-programs: helm seaweedfs consul openapi-tools etcd ## Install etcd, Helm, SeaweedFS, Consul and other programs into ~/.cache/twistedkv. Needs Go and micromamba.

etcd: .venv/.dev
	$(PY) -m tests.support.etcd

helm: .venv/.dev
	$(PY) -m tests.support.servers.launchers.chart

seaweedfs: .venv/.dev
	$(PY) -m tests.support.servers.launchers.s3

consul: .venv/.dev
	$(PY) -m tests.support.servers.launchers.consul

openapi-tools: .venv/.dev
	@$(PY) -m tests.support.openapi

## Benchmarks

# The names without a rule of their own end here.
bench-%: ## Run one benchmark. bench/README.md lists the names.
	@echo "There is no benchmark '$*'. bench/README.md describes these: $(BENCHMARKS)" >&2; exit 1

# All benchmarks except bench-release, which needs a BASELINE. The others still run after one has failed.
bench:
	$(MAKE) --jobs=1 --keep-going $(addprefix bench-,$(filter-out release,$(BENCHMARKS)))

$(UNPREFIXED): %: bench-%

bench-headline: .venv/.dev etcd
	rm -rf build/headline
	$(HEADLINE) --results=build/headline
	$(HEADLINE) --results=build/headline --pairs=3 --tables slow-leader restart
	$(HEADLINE) --results=build/headline --pairs=3 --summary --chart=docs/images/performance.svg

bench-fleet: .venv/.dev etcd
	$(HEADLINE) --tables storm restart --pairs=3

bench-writer: .venv/.dev etcd
	$(HEADLINE) --tables=writer

bench-light-load: .venv/.dev etcd
	$(HEADLINE) --tables=light-load --seconds=10 --pairs=3

bench-fairness: .venv/.dev etcd
	$(HEADLINE) --tables=fairness --seconds=6 --pairs=3

bench-bursts: .venv/.dev etcd
	$(HEADLINE) --tables=bursts --pairs=3

bench-features: .venv/.dev
	$(HEADLINE) --tables=saturated --seconds=10 --baseline=twistedkv --candidate=encryption
	$(HEADLINE) --tables=saturated --seconds=10 --baseline=twistedkv --candidate=shipping
	$(PY) -m bench.instructions --features

bench-compiled: .venv/.dev
	$(PY) -m tools.compiling copy
	$(HEADLINE) --tables=single --baseline=twistedkv --candidate=compiled

bench-storages: .venv/.dev
	$(HEADLINE) --tables=storages --seconds=2 --pairs=3 --baseline=kine

bench-release: .venv/.dev etcd
	$(PY) -m tests.support.released.program $(BASELINE)
	$(HEADLINE) --tables=storages --seconds=2 --baseline=$(BASELINE)
	$(HEADLINE) --tables=follower --baseline=$(BASELINE)

bench-loads: .venv/.dev etcd
	$(PY) -m bench
	$(PY) -m bench --members=3 --rows=put-50x1,range-50x1

bench-million: .venv/.dev etcd
	$(PY) -m bench.large --rows=million --size=1 --results=build/million.jsonl

bench-ten-million: .venv/.dev
	$(PY) -m bench.large --rows=ten-million --size=1 --results=build/ten-million.jsonl

BULK_ROWS := load,delete,compaction-deleted,create,update-watched,replay,old-revision,quiet-watch,hash,snapshot,compaction,rewrite,v2-delete,catch-up
bench-bulk: .venv/.dev etcd
	$(PY) -m bench.large --rows=$(BULK_ROWS) --servers=etcd,sqlite --size=1 --results=build/bulk.jsonl

bench-large: .venv/.dev etcd
	$(PY) -m bench.large

bench-cluster: .venv/.dev etcd
	$(PY) -m bench.large --rows=cluster --size=1 --results=build/cluster.jsonl

bench-takeover: .venv/.dev etcd
	$(PY) -m bench.takeover

bench-plans: .venv/.dev etcd
	$(PY) -m bench.plans

bench-blocking: .venv/.dev consul
	$(PY) -m bench.blocking

bench-clients: .venv/.dev
	$(PY) -m bench.clients

bench-interfaces: .venv/.dev etcd consul
	$(PY) -m bench.interfaces

bench-polls: .venv/.dev
	$(PY) -m bench.polls

bench-replicas: .venv/.dev
	$(PY) -m bench.replicas

bench-services: .venv/.dev
	$(PY) -m bench.services

bench-hostile: .venv/.dev
	$(PY) -m bench.hostile

bench-worst-cases: .venv/.dev
	$(PY) -m bench.worstcases

bench-instructions: .venv/.dev
	$(PY) -m bench.instructions

## Generated files and packages

generate: .venv/.dev ## Regenerate the protobuf modules, docs/configuration.md, docs/reference, the man page and openapi.json.
	$(PY) -m tools.protobuf
	$(PY) -m tools.configuration > docs/configuration.md.new
	mv docs/configuration.md.new docs/configuration.md
	$(PY) -m tools.reference
	$(PY) -m tools.manpage > man/twistedkv.1.new
	mv man/twistedkv.1.new man/twistedkv.1
	$(PY) -m tools.openapi > twistedkv/api/rest/openapi.json.new
	mv twistedkv/api/rest/openapi.json.new twistedkv/api/rest/openapi.json

vendor: tools/console/node_modules ## Bundle the console's editor, CodeMirror, again. Needs Node.js and npm.
	npm --prefix tools/console --silent run vendor

pictures: .venv/.dev ## Renew the pictures of the console in docs/images. Needs Chromium and pngquant.
	$(TRIAL) tests.console.pictures.Manual

# This target has an environment of its own, so that PYTHON also counts if .venv exists. PyPI refuses the platform tag
# linux, so auditwheel replaces it by the manylinux tag of the oldest glibc that the wheel works with.
dist: | .venv/.pip ## Build the source archive, the plain wheel and the compiled wheel for PYTHON in dist/. Needs gcc.
	rm -rf dist
	$(BASE_PY) -m venv --clear --without-pip build/dist
	$(PIP) --python build/dist/bin/python install --constraint=constraints/dev.txt --group dist
	$(BUILD) --sdist
	env -u HATCH_BUILD_HOOKS_ENABLE $(BUILD) --wheel dist/*.tar.gz
	HATCH_BUILD_HOOKS_ENABLE=1 $(BUILD) --wheel dist/*.tar.gz
ifeq ($(shell uname),Linux)
	build/dist/bin/auditwheel repair --patcher=none --wheel-dir=dist dist/*-linux_*.whl
	rm dist/*-linux_*.whl
endif

# This target has an environment of its own, because .venv cannot be installed while the constraints are outdated.
lock: ## Pin the newest version of each Python package in constraints/, for all supported versions of Python.
	$(BASE_PY) tools/environment.py build/lock
	build/lock/bin/pip --quiet install --upgrade pip
	build/lock/bin/pip --quiet install --group lock
	$(COMPILE) --output-file=constraints/dev.txt --extra=dev --group=build --group=dist pyproject.toml
	$(COMPILE) --output-file=constraints/docs.txt --group=docs

clean: ## Remove .venv and all build products, but not the data of `make serve`.
	rm -rf .venv build dist _trial_temp* .mypy_cache .ruff_cache .hypothesis .cache .coverage twistd.log tools/console/node_modules
	find twistedkv tests tools bench tap -name __pycache__ -prune -exec rm -rf {} +

.venv/bin/python:
	@$(BASE_PY) tools/environment.py .venv

# A .venv from `uv venv`, or from a failed `python3 -m venv`, has no pip. Distributions have older versions of pip, which
# lack --group and --build-constraint.
.venv/.pip: constraints/dev.txt | .venv/bin/python
	@$(PY) tools/environment.py .venv
	@$(PIP) install --constraint=$< pip
	@touch $@

.venv/.client: $(INSTALLED) | .venv/.pip
	@echo "Installing twistedkv and what it needs into .venv. This takes about a minute."
	@$(PIP) install $(LOCKED) --editable .
	@touch $@

.venv/.dev: $(INSTALLED) | .venv/.pip
	@echo "Installing twistedkv and the tools for developers into .venv. This takes a minute or two."
	@$(PIP) install $(LOCKED) --editable '.[dev]'
	@touch $@ .venv/.client

.venv/.docs: constraints/docs.txt pyproject.toml | .venv/.pip
	@$(PY) -m venv --without-pip .venv/docs
	@$(PIP) --python .venv/docs/bin/python install --constraint=$< --group docs
	@touch $@

tools/console/node_modules: tools/console/package-lock.json
	@npm --prefix tools/console ci --include=dev --no-audit --no-fund
	@touch $@

.venv/.lowest: $(INSTALLED) | .venv/.pip
	@$(PY) -m venv --without-pip .venv/lowest
	@$(PY) tools/lowest.py > .venv/lowest/constraints.txt
	@$(PIP) --python .venv/lowest/bin/python install --no-compile --constraint=.venv/lowest/constraints.txt --editable '.[test]'
	@touch $@
