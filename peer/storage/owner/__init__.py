"""What belongs to a site's rows, and so outlasts every model and membership."""
