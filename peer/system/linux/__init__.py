"""What makes panmesh faster or safer on Linux. Other systems do without it."""
