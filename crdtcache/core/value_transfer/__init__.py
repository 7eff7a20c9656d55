"""Values that travel apart from their writes: large ones, and evicted ones that another member or a disk has."""
