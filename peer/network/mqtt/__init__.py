"""The client of an MQTT broker, and the election of indices there."""
