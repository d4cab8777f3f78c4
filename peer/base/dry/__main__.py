"""What `DryProcess` starts."""

from peer.base.dry.child import main

if __name__ == "__main__":
    main()
