# shellcheck shell=sh
# Finds the bridges that have a port other than a container's, such as a network card.
#
# Input: none.
# Output: the bridge's name for each such port, one on each line.

ip -o link show | sed -n '/^[0-9]*: veth/d; s/.* master \([^ ]*\) .*/\1/p'
