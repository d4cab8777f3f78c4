"""The parts of `peer.rounds.live.sums`: holding, spreading and fitting the common models."""
