"""Requests and replies over ZeroMQ, and the router that hands a request to its handler."""
