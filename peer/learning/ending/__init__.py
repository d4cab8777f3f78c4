"""What both ways of ending a period share: `peer.learning.blend` and `peer.learning.selection`."""
