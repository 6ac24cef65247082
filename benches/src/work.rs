//! Work that can be repeated. Its inputs are prepared first, so that only the work is measured.
//!
//! Tests: in this file.

use std::hint::black_box;

/// Work to measure.
pub trait Work {
    /// Prepares the inputs of `times` runs.
    fn prepare(&mut self, times: usize);

    /// Runs the work once for each input. Includes dropping the results.
    fn run(&mut self);
}

/// A path through the code that criterion and the instruction gate measure.
#[derive(Clone, Copy)]
pub struct Path {
    /// The name in every table.
    pub name: &'static str,
    /// How many runs the instruction gate counts. More runs hide the cost of the counting itself.
    pub counted: usize,
    dearer: bool,
    make: fn() -> Box<dyn Work>,
}

impl Path {
    /// A quick path, which is counted many times.
    pub const fn quick(name: &'static str, make: fn() -> Box<dyn Work>) -> Path {
        Path { name, counted: 64, dearer: false, make }
    }

    /// A long path, which is counted once.
    pub const fn long(name: &'static str, make: fn() -> Box<dyn Work>) -> Path {
        Path { name, counted: 1, dearer: false, make }
    }

    /// The same path with every tenth run done twice.
    pub fn planted(self) -> Path {
        Path { dearer: true, ..self }
    }

    /// Prepares the path and runs it once, so that later runs need no setup.
    pub fn warm(&self) -> Box<dyn Work> {
        let mut work = (self.make)();
        if self.dearer {
            work = Box::new(Dearer::of(work));
        }
        work.prepare(1);
        work.run();
        work
    }

    /// Prepares the path for the instruction gate, which counts one call of `run`.
    pub fn ready(&self) -> Box<dyn Work> {
        let mut work = self.warm();
        work.prepare(self.counted);
        work
    }
}

struct Each<I, Make, Do> {
    inputs: Vec<I>,
    make: Make,
    work: Do,
}

impl<I, O, Make: FnMut(usize) -> I, Do: FnMut(I) -> O> Work for Each<I, Make, Do> {
    fn prepare(&mut self, times: usize) {
        self.inputs.clear();
        self.inputs.extend((0..times).map(&mut self.make));
    }

    fn run(&mut self) {
        for input in self.inputs.drain(..) {
            black_box((self.work)(black_box(input)));
        }
    }
}

/// Work that consumes an input in each run. `make` gets the number of the input.
pub fn each<I: 'static, O: 'static>(
    make: impl FnMut(usize) -> I + 'static,
    work: impl FnMut(I) -> O + 'static,
) -> Box<dyn Work> {
    Box::new(Each { inputs: Vec::new(), make, work })
}

/// Work that only reads one shared input.
pub fn on<T: 'static>(input: T, mut work: impl FnMut(&T) + 'static) -> Box<dyn Work> {
    each(|_| (), move |()| work(black_box(&input)))
}

/// One run in this many is done twice.
pub(crate) const EACH: usize = 10;

/// Work that does every tenth run twice.
struct Dearer {
    work: Box<dyn Work>,
    asked: usize,
}

impl Dearer {
    fn of(work: Box<dyn Work>) -> Dearer {
        Dearer { work, asked: 0 }
    }
}

impl Work for Dearer {
    fn prepare(&mut self, times: usize) {
        let before = self.asked / EACH;
        self.asked += times;
        self.work.prepare(times + self.asked / EACH - before);
    }

    fn run(&mut self) {
        self.work.run();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;

    #[test]
    fn it_is_done_as_often_as_was_prepared_for() {
        let done = Rc::new(Cell::new(0));
        let sum = done.clone();
        let mut work = each(|n| n, move |n| sum.set(sum.get() + n + 1));
        work.prepare(4);
        assert_eq!(done.get(), 0, "making ready is not doing");
        work.run();
        work.run();
        assert_eq!(done.get(), 10);
    }
}
