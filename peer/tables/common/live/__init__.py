"""The parts of `peer.tables.common.live.service`: holding, spreading and fitting the common models."""
