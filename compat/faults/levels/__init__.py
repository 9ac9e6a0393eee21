"""Measures what each choice of delivery loses, repeats and costs."""
