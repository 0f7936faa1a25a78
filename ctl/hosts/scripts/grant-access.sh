# shellcheck shell=sh
# Lets a user reach the API's socket, from the next login on.
#
# Input: LOGIN_USER is the user's name.
# Output: none.

usermod -a -G docker -- "$LOGIN_USER"
