#!/bin/sh
# Prints the version of a binary that was built with --workspace, and does nothing else.
[ "$1" = --version ] && echo "tristream 0.7.0 (test build with planted bugs, all off)"
