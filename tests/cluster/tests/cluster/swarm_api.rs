//! Tests of the swarm API's behaviour that Docker's clients rely on.
