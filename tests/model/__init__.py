"""The model test: random calls must give the same results in the product, in every set-up, as in a reference model."""
