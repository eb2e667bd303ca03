"""Checks bounds, and prints their numbers of states or the shortest trace of a violation."""

import sys
from contextlib import nullcontext

import click

from tests.exhaustive.bounds import LARGE, SMALL
from tests.exhaustive.faults import LACKING
from tests.exhaustive.report import check


@click.command(help=f"{__doc__}\n\nBounds: {', '.join(SMALL | LARGE)}. The default is those of `make test-slow`.")
@click.argument("names", metavar="[BOUND]...", nargs=-1, type=click.Choice([*SMALL, *LARGE]))
@click.option("--without", type=click.Choice(list(LACKING)), help="Take this safeguard from the members.")
def main(names: tuple[str, ...], without: str | None) -> None:
    with LACKING[without]() if without else nullcontext():
        for name in names or SMALL:
            result = check((SMALL | LARGE)[name])
            click.echo(f"{name}: {result}")
            if result.violation:
                sys.exit(1)


if __name__ == "__main__":
    main()
